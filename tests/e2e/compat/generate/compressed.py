"""Writes a node whose first audit and archive segments are compressed.

Repetitive padding fills the segments. It stops when they are full, because a plain segment is encrypted and
would not shrink in the fixture.
"""

from contextlib import closing
from pathlib import Path

from harness import Api, Cluster, Node, wait_until
from operating.capacity.history import finish_many
from operating.data_files.damage import is_compressed
from operating.data_files.populated import finish_bulky, segments

from ..replication import CONFIG, append_entries
from ..state import visible_state
from ..workload import Workload, lease_request
from .build import Build
from .files import pack_node, write_json
from .node import wait_signed

# A finished operation moves to the archive once this many others have finished after it.
RECENT_OPERATIONS = 1000
# Slightly more than an archive segment holds.
BULKY_OPERATIONS = 70
LONG_SCOPES = [f"{number}/" + "/".join(["x" * 120] * 4) for number in range(40)]


def write(build: Build, scratch: Path, output: Path) -> None:
    with closing(Cluster(scratch, build.binaries, 1, CONFIG)) as cluster:
        [node] = cluster.start().nodes
        workload = Workload(cluster.operator, "default").run()
        _fill_first_segments(cluster, node)
        wait_signed(node)
        expected = {
            "audit_head": workload.api("auditor").call("GET", "/v1/audit/head"),
            "tokens": {"default": workload.tokens},
            "state": {"default": visible_state(cluster.urls, workload.tokens)},
            "requests": workload.keyed,
        }
    write_json(scratch / "expected.json", expected)
    pack_node(output / "compressed.tar.xz", cluster, scratch / "expected.json")


def _fill_first_segments(cluster: Cluster, node: Node) -> None:
    filler, auditor = (cluster.role(role, tenant="filler") for role in ("orchestrator", "auditor"))
    run = Api(cluster.urls, filler.call("POST", "/v1/runs", {"name": "filler"})["token"])
    finish_bulky(filler, BULKY_OPERATIONS)
    finish_many(filler, RECENT_OPERATIONS)
    while len(segments(node, "audit")) < 2:
        lease = run.call("POST", "/v1/leases", lease_request(*LONG_SCOPES))
        run.call("DELETE", f"/v1/leases/{lease['id']}")
        # The journal is written in the background, and a read waits for it.
        auditor.call("GET", "/v1/audit?limit=1")
    # A segment is compressed only once a snapshot covers it.
    append_entries(cluster, run, 250)
    first = [segments(node, journal)[0] for journal in ("audit", "archive")]
    wait_until("the first segments are compressed", lambda: all(map(is_compressed, first)))
