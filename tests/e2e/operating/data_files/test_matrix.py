"""Every kind of file, missing, empty and truncated, on one node and on one of three."""

import shutil
import time
from contextlib import closing

import pytest

from harness import Cluster, wait_until

from .checks import assert_refuses_or_loses_nothing
from .damage import ACTIONS, POSITIONS, Damage, apply
from .populated import Populated

pytestmark = pytest.mark.long

GONE = ("missing", "empty")
UNSTRUCTURED = (*GONE, "truncated")
JOURNALS = ("audit", "archive")
SEGMENT_INDEXES = ("audit/*.idx", "archive/*.idx", "archive/*.ops")
INDEX_FILES = ("archive-index/*/current", "archive-index/*/v*", "archive-index/*/tables/*")


def each(patterns, actions, positions=(None,)):
    return [[Damage(pattern, action, at)] for pattern in patterns for at in positions for action in actions]


def combined(firsts, seconds):
    return [first + second for first in firsts for second in seconds]


CASES = [
    # Shows that the checks pass on intact files.
    [],
    [Damage("**/LOCK", "missing")],
    *each(["node.json", "log-watermark", "audit/point", "archive/point"], UNSTRUCTURED),
    *each(["log", "snapshots", *JOURNALS, "archive-index", "archive-index/*/tables"], GONE),
    *each(["log/*.wal", "audit/*.wal", "archive/*.wal"], ACTIONS, POSITIONS),
    *each(["log/*.wal", "audit/*.wal", "archive/*.wal"], ["missing"]),
    *each(["log/*.wal"], UNSTRUCTURED, ["spare"]),
    *each(["snapshots/*.snap"], [*UNSTRUCTURED, "truncated-at-boundary"], ["first", "last"]),
    # These never stop a node, so one start can cover several of them.
    *(
        [Damage(pattern, action, at) for at in POSITIONS]
        for pattern in SEGMENT_INDEXES
        for action in UNSTRUCTURED
    ),
    [Damage(pattern, "missing") for pattern in SEGMENT_INDEXES],
    *each(INDEX_FILES, UNSTRUCTURED),
    # An index that is rebuilt from a damaged segment must not look complete.
    *combined(
        each(["archive/*.wal"], ["missing", "truncated", "zeroed-from-boundary"], ["first", "middle"]),
        each(["archive-index"], ["missing"]),
    ),
    *combined(each(["archive/*.wal"], ["missing"], ["first"]), each(INDEX_FILES, UNSTRUCTURED)),
    *combined(each(["archive"], ["missing"]), each(["archive-index"], ["missing"])),
    *(
        case
        for journal in JOURNALS
        for case in combined(
            each([f"{journal}/*.wal"], ["missing", "zeroed-from-boundary"], ["first"]),
            each([f"{journal}/*.idx"], ["missing"], ["first"]),
        )
    ),
]


@pytest.fixture(scope="module", params=[1, 3], ids=["one-node", "three-nodes"])
def populated(request, tmp_path_factory, binaries):
    directory = tmp_path_factory.mktemp("populated")
    with closing(Cluster(directory, binaries, request.param, {"raft.snapshot_every": 5_000})) as cluster:
        yield Populated(cluster)
    for node in cluster.nodes:
        for data in directory.glob(f"{node.data_dir.name}*/"):
            shutil.rmtree(data)


@pytest.mark.parametrize("case", CASES, ids=lambda case: "+".join(map(str, case)) or "intact")
def test_a_node_refuses_to_start_or_loses_nothing(case, populated):
    node = populated.cluster.nodes[0]
    populated.reset(node)
    damaged = apply(case, node.data_dir)
    with closing(populated.cluster):
        is_derived = all(damage.is_derived for damage in case)
        assert_refuses_or_loses_nothing(populated, damaged, is_derived=is_derived)


def test_putting_back_the_oldest_archive_segment_restores_its_keys(populated):
    node, *peers = populated.cluster.nodes
    if peers:
        pytest.skip("the node may fetch the segment instead")
    populated.reset(node)
    [segment, _] = apply(
        [Damage("archive/*.wal", "missing", "first"), Damage("archive-index", "missing")], node.data_dir
    )
    with closing(populated.cluster):
        if node.try_start():
            # Give the node time to save an index that lacks the segment's keys.
            deadline = time.monotonic() + 20
            wait_until(
                "the index is saved or the time is up",
                lambda: any(node.data_dir.glob("archive-index/*/tables/*")) or time.monotonic() > deadline,
            )
            node.stop()
        shutil.copy(populated.original(node) / "archive" / segment.name, segment)
        assert_refuses_or_loses_nothing(populated, [], is_derived=True)


def test_every_file_is_damaged_by_some_case(populated):
    original = populated.original(populated.cluster.nodes[0])
    covered = {path for case in CASES for damage in case for path in original.glob(damage.pattern)}
    assert {path for path in original.rglob("*") if path.is_file()} <= covered
