"""The quick case of the matrix. The lost operations are still cached, which takes few others to set up."""

from harness import wait_until
from operating.capacity.history import ENOUGH_TO_ARCHIVE, History, finish_many

from .checks import assert_refused
from .populated import finish_bulky, segments, snapshots


def test_a_sole_node_without_its_oldest_archive_segment_refuses_to_start(make_cluster, tmp_path):
    history = History(make_cluster(1, config={"raft.snapshot_every": 200}), 0)
    node = history.node
    finish_bulky(history.owner, 75)
    finish_many(history.owner, ENOUGH_TO_ARCHIVE)
    wait_until("the oldest segment is full", lambda: len(segments(node, "archive")) > 1)

    # Replaying the log must not be able to recreate the segment.
    applied = node.applied_index
    while not any(int(file.name.split("-")[1]) > applied for file in snapshots(node)):
        assert node.applied_index < applied + 2_000, "the node takes no snapshot"
        finish_many(history.owner, 25)
    assert node.stop() == 0

    oldest = segments(node, "archive")[0]
    moved = oldest.rename(tmp_path / oldest.name)
    assert not node.try_start(), "the node is ready without its oldest archive segment"
    assert_refused(node, [oldest])

    moved.rename(oldest)
    history.assert_retained(node.start())
