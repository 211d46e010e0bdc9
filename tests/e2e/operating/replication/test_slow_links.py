"""A lagging follower catches up, regardless of entry size and bandwidth."""

import json
import secrets
import shutil

import pytest

from harness import wait_until

CATCH_UP_TIMEOUT_S = 120
SNAPSHOT_OFTEN = {"raft.snapshot_every": 400}
# The log is compacted in steps of 1,024 entries.
ENTRIES_UNTIL_COMPACTION = 1700


def backlogs(in_ci, *others):
    cases = [in_ci, *(pytest.param(*case, marks=pytest.mark.long) for case in others)]
    return pytest.mark.parametrize(("count", "mbit_per_s"), cases)


def start_cluster(make_cluster, config=None):
    cluster = make_cluster(proxied=True, config=config)
    return cluster, cluster.followers()[0]


def create_operations(cluster, count, command_json):
    run = cluster.run()
    for number in range(count):
        body = f'{{"resource": "blob/{number}", "action": "put", "command": {command_json}}}'
        run.call("POST", "/v1/operations", body.encode())


def random_command(size):
    return json.dumps({"data": secrets.token_hex(size // 2)})


def compact_log(cluster, **receipt_fields):
    target = cluster.role("target")
    for _ in range(ENTRIES_UNTIL_COMPACTION):
        target.call("POST", "/v1/audit", {"stage": "completed", "resource": "blob/0", **receipt_fields})


def assert_catches_up(cluster, follower, backlog_bytes):
    index = cluster.leader().applied_index

    def caught_up():
        assert follower.proxy.to_server.total_bytes < 3 * backlog_bytes, "the backlog is sent repeatedly"
        return follower.applied_index >= index

    follower.start()
    wait_until("the follower has caught up", caught_up, CATCH_UP_TIMEOUT_S)


# Each backlog exceeds the 4 MiB socket buffer, which the kernel delivers even after the sender times out.
@pytest.mark.matrix
@backlogs((55, 16), (30, 2), (200, 100))
def test_follower_catches_up_from_the_log(make_cluster, count, mbit_per_s):
    cluster, follower = start_cluster(make_cluster)
    follower.stop()
    create_operations(cluster, count, random_command(200_000))

    follower.proxy.throttle(mbit_per_s)
    assert_catches_up(cluster, follower, count * 200_000)


@pytest.mark.matrix
@backlogs((7, 16), (95, None), (7, 2))
def test_follower_catches_up_on_commands_that_grow_when_canonicalized(make_cluster, count, mbit_per_s):
    cluster, follower = start_cluster(make_cluster)
    follower.stop()
    # Each 250 KB request becomes an 850 KB entry.
    create_operations(cluster, count, '{"data": [' + ",".join(["1e15"] * 50_000) + "]}")

    follower.proxy.throttle(mbit_per_s)
    assert_catches_up(cluster, follower, count * 850_000)


@pytest.mark.matrix
@backlogs((30, 16), (30, 2))
def test_lagging_follower_restores_the_quorum_after_the_leader_dies(make_cluster, count, mbit_per_s):
    cluster, follower = start_cluster(make_cluster)
    run = cluster.run()
    follower.stop()
    create_operations(cluster, count, random_command(200_000))
    cluster.leader().kill()

    follower.proxy.throttle(mbit_per_s)
    follower.start().wait_ready(CATCH_UP_TIMEOUT_S)

    run.acquire("after/recovery")


# In CI, tests/processes/cluster covers the next two transfers at full bandwidth.
@pytest.mark.long
@pytest.mark.parametrize(("count", "mbit_per_s"), [(10, 1), (20, 2), (200, 100)])
def test_follower_catches_up_from_a_snapshot(make_cluster, count, mbit_per_s):
    cluster, follower = start_cluster(make_cluster, SNAPSHOT_OFTEN)
    follower.stop()
    create_operations(cluster, count, random_command(200_000))
    compact_log(cluster)

    # With this setting, any snapshot that the follower has came from the leader.
    follower.config["raft.snapshot_every"] = 200_000
    follower.proxy.throttle(mbit_per_s)
    assert_catches_up(cluster, follower, count * 200_000)

    follower.wait_ready()
    assert any(file.stat().st_size > count * 200_000 for file in follower.data_dir.glob("snapshots/*"))


@pytest.mark.long
def test_follower_fetches_a_lost_audit_journal(make_cluster):
    cluster, follower = start_cluster(make_cluster, SNAPSHOT_OFTEN)
    compact_log(cluster, changed_fields=[secrets.token_hex(60) for _ in range(20)])
    records = cluster.leader().metric("ringfence_audit_records")
    follower.stop()
    shutil.rmtree(follower.data_dir / "audit")

    for node in cluster.nodes:
        node.proxy.throttle(2)
    follower.start().wait_ready(CATCH_UP_TIMEOUT_S)

    wait_until("the journal is complete", lambda: follower.metric("ringfence_audit_records") >= records)
    assert sum(node.proxy.to_client.total_bytes for node in cluster.nodes) > 3_000_000
