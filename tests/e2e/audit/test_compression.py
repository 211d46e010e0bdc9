"""Full segments are compressed once a rollback is impossible, and nothing that a reader sees changes."""

from itertools import chain

import pytest

from approvals.tenant import Tenant
from capacity.history import FILLER, finish_many
from data_files.damage import is_compressed
from data_files.populated import segments
from harness import wait_until

from .exports import export, records


@pytest.mark.long
def test_records_exports_and_replays_are_the_same_after_compression(make_cluster, tmp_path):
    cluster = make_cluster(1, config={"cluster.max_feature_level": 8})
    [node], tenant = cluster.nodes, Tenant(cluster)
    ids = finish_many(tenant.orchestrator, 12_000)
    key, operation = min(ids.items(), key=lambda item: item[1])

    def observe(name):
        lines = export(cluster, cluster.operator, tmp_path / name, "--all-tenants")
        return (
            lines.read_text().splitlines()[1:20_000],
            records(cluster, lines)[:20_000],
            tenant.auditor.call("GET", f"/v1/audit?operation={operation}&limit=2")["items"],
            tenant.orchestrator.call("POST", "/v1/operations", FILLER, key),
            tenant.orchestrator.call("GET", "/v1/operations?limit=1000")["items"],
        )

    before = observe("before")
    full = [segments(node, journal)[:-1] for journal in ("audit", "archive")]
    assert all(full) and not any(map(is_compressed, chain(*full)))

    node.stop()
    del node.config["cluster.max_feature_level"]
    node.start()
    wait_until("the segments are compressed", lambda: all(map(is_compressed, chain(*full))), 60)
    node.kill()
    node.start()
    assert observe("after") == before
