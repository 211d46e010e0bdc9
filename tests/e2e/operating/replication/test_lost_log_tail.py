"""A single node that loses the end of its log never reissues a fence."""

import re
import shutil

import pytest

from harness import wait_until
from harness.selection import first_in_ci

RECORD_MAGIC = b"RfR1"
RECORD_HEADER_BYTES = 40


def issue_fences(run, prefix, count):
    return [run.acquire(f"{prefix}/{number}")["fence"] for number in range(count)]


def read_log(node):
    return {file: file.read_bytes() for file in node.data_dir.glob("log/*.wal")}


def zero_second_half(node, offset_in_record):
    [(file, data)] = [(file, data) for file, data in read_log(node).items() if RECORD_MAGIC in data]
    records = [match.start() for match in re.finditer(RECORD_MAGIC, data)]
    end = records[len(records) // 2] + offset_in_record
    file.write_bytes(data[:end].ljust(len(data), b"\0"))


@pytest.mark.matrix_except("between-*")
@pytest.mark.parametrize("shutdown", first_in_ci("stop", "kill"))
@pytest.mark.parametrize("offset", [0, RECORD_HEADER_BYTES], ids=["between-records", "mid-record"])
def test_log_shorter_than_the_watermark_is_refused_and_can_be_restored(make_cluster, shutdown, offset):
    cluster = make_cluster(1)
    [node] = cluster.nodes
    fences = issue_fences(cluster.run(), "before", 60)
    getattr(node, shutdown)()
    zero_second_half(node, offset)
    log = read_log(node)

    assert not node.try_start(), "the node started without its acknowledged entries"
    assert node.process.wait() != 0
    assert "acknowledged" in node.log

    restored = cluster.new_node()
    cluster.binaries.cli(
        "cluster", "restore", "--from-data-dir", node.data_dir, "--config", restored.write_config()
    )
    restored.start().wait_ready()
    assert cluster.run().acquire("after/1")["fence"] > max(fences)
    unchanged = read_log(node) == log  # Keeps pytest from diffing megabytes.
    assert unchanged


@pytest.mark.matrix_except("serves")
@pytest.mark.parametrize("first_start", ["serves", "crashes"])
def test_torn_tail_without_a_watermark_never_reissues_a_fence(make_cluster, first_start):
    cluster = make_cluster(1)
    [node] = cluster.nodes
    run = cluster.run()
    fences = issue_fences(run, "before", 60)
    node.kill()
    (node.data_dir / "log-watermark").unlink(missing_ok=True)
    zero_second_half(node, RECORD_HEADER_BYTES)

    if first_start == "crashes":
        log = read_log(node)
        node.start()
        wait_until("the node truncates the log or exits", lambda: not node.running or read_log(node) != log)
        node.kill()

    for restart in range(2):
        if node.try_start():
            issued = issue_fences(run, f"restart-{restart}", 3)
            assert min(issued) > max(fences)
            fences += issued
            node.kill()
        else:
            assert "ringfence cluster restore" in node.log


def test_a_file_copy_of_a_single_node_never_reissues_a_fence(make_cluster):
    cluster = make_cluster(1)
    [node] = cluster.nodes
    run, copy = cluster.run(), node.data_dir.with_suffix(".copy")
    node.stop()
    shutil.copytree(node.data_dir, copy)

    fences = []
    for _ in range(2):
        node.start().wait_ready()
        fences += issue_fences(run, "after", 3)
        node.stop()
        shutil.rmtree(node.data_dir)
        shutil.copytree(copy, node.data_dir)
    assert fences == sorted(set(fences))
