"""A node restarts from an older copy of its data directory, such as a VM snapshot."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from uuid import uuid4

import pytest

from harness import holds_for, wait_until

ROLLED_BACK = "ringfence_raft_rolled_back"
ROLLED_BACK_PEERS = "ringfence_raft_rolled_back_peers"
# Detection relies on the leader's memory, so a busy machine must not cause an election.
STABLE_LEADER = {"raft.election_ms": 600}


def copy_data_dir(node):
    node.stop()
    copy = shutil.copytree(node.data_dir, node.data_dir.with_suffix(".copy"))
    node.start().wait_ready()
    return copy


def restart_from(node, copy):
    node.kill()
    shutil.rmtree(node.data_dir)
    copy.rename(node.data_dir)
    node.start().wait_listening()


def roll_back_follower(cluster, run):
    follower = cluster.followers()[0]
    copy = copy_data_dir(follower)
    for number in range(20):
        run.acquire(f"before/{number}")
    cluster.wait_caught_up(follower)
    restart_from(follower, copy)
    wait_until("the follower detects the rollback", lambda: follower.metric(ROLLED_BACK) == 1)
    return follower


def assert_out_of_service(node, run):
    assert (node.data_dir / "rolled-back.json").exists()
    assert node.metric(ROLLED_BACK) == 1
    assert node.get("/readyz").status_code == 503
    assert run.at(node.url).request("GET", "/v1/leases").status_code == 503
    lease = {"write_set": [{"scope": "refused/1", "mode": "exclusive"}]}
    assert run.at(node.url).request("POST", "/v1/leases", lease).status_code == 503
    assert_explains_replacement(node)


def assert_explains_replacement(node):
    wait_until(f"{node} logs the rollback", lambda: "older copy" in node.log)
    assert "ringfence cluster remove" in node.log


@pytest.mark.matrix
def test_rolled_back_follower_is_reported_and_can_be_replaced(make_cluster):
    cluster = make_cluster(config=STABLE_LEADER)
    run, leader = cluster.run(), cluster.leader()
    follower = roll_back_follower(cluster, run)

    assert_out_of_service(follower, run)
    wait_until("the leader reports the follower", lambda: leader.metric(ROLLED_BACK_PEERS) == 1)
    assert_explains_replacement(leader)
    assert leader.metric(ROLLED_BACK) == 0
    run.acquire("during/1")

    cluster.cli("cluster", "remove", follower.id)
    follower.stop()
    replacement = cluster.add_member()
    wait_until("the leader's gauge clears", lambda: leader.metric(ROLLED_BACK_PEERS) == 0)
    run.at(replacement.url).acquire("after/1")


def test_rolled_back_follower_never_votes_even_after_a_restart(make_cluster):
    cluster = make_cluster(config=STABLE_LEADER)
    run, leader = cluster.run(), cluster.leader()
    follower = roll_back_follower(cluster, run)

    def leaderless():
        return all(node.metric("ringfence_raft_leader") == 0 for node in cluster.running)

    leader.kill()
    holds_for("no leader is elected", leaderless, 4)
    follower.kill()
    assert_out_of_service(follower.start().wait_listening(), run)
    holds_for("no leader is elected", leaderless, 3)

    leader.start()
    run.acquire("after/1")
    wait_until("the next leader reports it", lambda: cluster.leader().metric(ROLLED_BACK_PEERS) == 1)


@pytest.mark.matrix
def test_crash_under_load_is_not_mistaken_for_a_rollback(make_cluster):
    cluster = make_cluster()
    run, done = cluster.run(), Event()

    def load():
        while not done.is_set():
            run.acquire(f"load/{uuid4()}")

    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(load) for _ in range(2)]
        try:
            for node in cluster.nodes * 2:
                node.kill()
                node.start().wait_ready()
        finally:
            done.set()
    for writer in writers:
        writer.result()
    assert not any(node.metric(ROLLED_BACK) for node in cluster.nodes)


@pytest.mark.parametrize("store", ["sqlite", "postgres"])
def test_guard_rejects_a_second_lease_with_the_same_fence(make_cluster, make_service, request, store):
    # From level 17 on, a sole voter advances its fences at each start, so it issues none twice.
    cluster = make_cluster(1, config={"cluster.max_feature_level": 16})
    if store == "sqlite":
        service = make_service("groups", cluster)
        scope, path, body = "group/ops", "/v1/groups/ops/members", {"members": ["ada"]}
    else:
        service = make_service("releases", cluster, db=request.getfixturevalue("postgres").create_database())
        scope, path, body = "release/prod", "/v1/releases/prod", {"artifact": "1.0.0"}

    def write(lease):
        etag = service.get(path).headers.get("ETag")
        precondition = {"If-Match": etag} if etag else {"If-None-Match": "*"}
        return service.write("PUT", path, lease["grant"], body, precondition)

    # No peer remembers the first lease, so the cluster cannot detect this rollback.
    run, node = cluster.run(), cluster.nodes[0]
    copy = copy_data_dir(node)
    first = run.acquire(scope)
    restart_from(node, copy)
    second = run.acquire(scope)
    assert first["fence"] == second["fence"]
    assert first["id"] != second["id"]

    assert write(first).status_code == 200
    for _ in range(2):
        rejected = write(second)
        assert (rejected.status_code, rejected.json().get("error")) == (409, "stale_fence")
        assert write(first).status_code == 200
        service.kill()
        service.start()

    run.call("DELETE", f"/v1/leases/{second['id']}")
    assert write(run.acquire(scope)).status_code == 200
