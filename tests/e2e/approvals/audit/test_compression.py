"""Full segments are compressed in the background, and nothing that a reader sees changes."""

from concurrent.futures import ThreadPoolExecutor
from itertools import chain

import pytest

from approvals.rules.tenant import Tenant
from harness import wait_until
from operating.capacity.history import ENOUGH_TO_ARCHIVE, FILLER, finish_many
from operating.data_files.damage import is_compressed
from operating.data_files.populated import finish_bulky, segments

from .exports import export, records


def fill_a_segment_of_each_journal(tenant, node):
    finish_bulky(tenant.orchestrator, 75)
    finish_many(tenant.orchestrator, ENOUGH_TO_ARCHIVE)
    fields = [f"{number:0120}" for number in range(20)]
    receipt = {"stage": "completed", "resource": "blob/0", "changed_fields": fields}
    with ThreadPoolExecutor(20) as pool:
        while len(segments(node, "audit")) < 2:
            list(pool.map(lambda _: tenant.target.call("POST", "/v1/audit", receipt), range(100)))
    wait_until("the archive has a full segment", lambda: len(segments(node, "archive")) > 1)


@pytest.mark.long
def test_records_exports_and_replays_are_the_same_after_compression(make_cluster, tmp_path):
    cluster = make_cluster(1)
    [node], tenant = cluster.nodes, Tenant(cluster)
    ids = finish_many(tenant.orchestrator, 100)
    key, operation = min(ids.items(), key=lambda item: item[1])

    def observe(name, line_count=None, record_count=None):
        lines = export(cluster, cluster.operator, tmp_path / name, "--all-tenants")
        return (
            lines.read_text().splitlines()[1:][:line_count],
            records(cluster, lines)[:record_count],
            tenant.auditor.call("GET", f"/v1/audit?operation={operation}&limit=2")["items"],
            tenant.orchestrator.call("POST", "/v1/operations", FILLER, key),
            tenant.orchestrator.call("GET", "/v1/operations?limit=100")["items"],
        )

    before = observe("before")
    fill_a_segment_of_each_journal(tenant, node)
    full = [segments(node, journal)[:-1] for journal in ("audit", "archive")]
    assert all(full)

    wait_until("the segments are compressed", lambda: all(map(is_compressed, chain(*full))), 60)
    node.kill()
    node.start()
    # The journal has grown since the first export.
    assert observe("after", len(before[0]), len(before[1])) == before
