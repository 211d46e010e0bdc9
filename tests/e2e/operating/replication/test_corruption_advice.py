"""Corruption errors never advise deleting what may be the only copy of the data."""

import re
import shutil

import pytest

from harness import wait_until

pytestmark = pytest.mark.matrix

DESTRUCTIVE_ADVICE = re.compile(r"(?<!not )(?<!never )\b(wipe|delete|remove the (folder|directory))\b", re.I)


def flip_middle_bytes(file):
    data = bytearray(file.read_bytes())
    middle = len(data.rstrip(b"\0")) // 2
    # Longer than the padding between records, which has no checksum.
    for offset in range(middle, min(middle + 32, len(data))):
        data[offset] ^= 1
    file.write_bytes(data)


@pytest.mark.parametrize(
    ("corrupt", "pattern"),
    [
        pytest.param(flip_middle_bytes, "log/*1.wal", id="log"),
        pytest.param(flip_middle_bytes, "snapshots/*", id="snapshot"),
        pytest.param(flip_middle_bytes, "node.json", id="identity"),
        pytest.param(flip_middle_bytes, "audit/*.wal", id="journal"),
        pytest.param(shutil.rmtree, "log", id="missing-log"),
        pytest.param(shutil.rmtree, "audit", id="missing-journal"),
        pytest.param(lambda file: file.unlink(), "node.json", id="missing-identity"),
    ],
)
def test_corrupt_node_is_told_to_keep_its_data(make_cluster, corrupt, pattern):
    cluster = make_cluster(1, config={"raft.snapshot_every": 100})
    [node] = cluster.nodes
    run = cluster.run()
    for number in range(110):
        run.acquire(f"item/{number}")
    wait_until("a snapshot is written", lambda: node.metric("ringfence_snapshot_bytes"))
    node.stop()
    paths = list(node.data_dir.glob(pattern))
    assert paths
    for path in paths:
        corrupt(path)

    assert not node.try_start()

    assert node.process.wait() != 0
    assert not DESTRUCTIVE_ADVICE.search(node.log), node.log
    assert "only copy" in node.log, node.log
    assert "ringfence cluster restore" in node.log, node.log
