"""A crashed leader is replaced before the election timeout, and a flaky network replaces none."""

import time

import pytest

from harness import holds_for, wait_until

EARLY_ELECTION = "the leader's process has exited"
# An ordinary election starts after 24 s at the earliest.
PATIENT = {"raft.election_ms": 10_000}


def terms(cluster):
    return [node.metric("ringfence_raft_term") for node in cluster.running]


def test_crashed_leader_is_replaced_by_one_early_election(make_cluster):
    cluster = make_cluster(config=PATIENT)
    run = cluster.run()
    held, (term, *_) = run.acquire("svc/orders"), terms(cluster)

    cluster.leader().kill()

    assert EARLY_ELECTION in cluster.leader().log
    conflict = cluster.run().request("POST", "/v1/leases", {"write_set": held["write_set"]})
    assert conflict.json()["error"] == "write_set_conflict"
    assert run.call("POST", f"/v1/leases/{held['id']}/renew")["fence"] == held["fence"]
    assert run.acquire("svc/payments")["fence"] > held["fence"]
    assert terms(cluster) == [term + 1, term + 1]


@pytest.mark.matrix
def test_connection_resets_start_no_election(make_cluster):
    cluster = make_cluster(config=PATIENT, proxied=True)
    run, before = cluster.run(), terms(cluster)

    for number in range(5):
        for node in cluster.nodes:
            node.proxy.cut()
        time.sleep(0.1)
        for node in cluster.nodes:
            node.proxy.heal()
        run.acquire(f"svc/{number}")

    assert terms(cluster) == before
    assert not any(EARLY_ELECTION in node.log for node in cluster.nodes)


@pytest.mark.matrix
def test_follower_that_alone_finds_the_leader_dead_starts_no_election(make_cluster):
    cluster = make_cluster(config=PATIENT, proxied=True)
    leader, follower = cluster.leader(), cluster.followers()[0]
    run = cluster.run().at(leader.url)
    wait_until("all nodes are in one term", lambda: len(set(terms(cluster))) == 1)
    before = terms(cluster)

    # This follower's connections from the leader close, and its connections to the leader are refused.
    leader.proxy.close()
    follower.proxy.cut()

    holds_for("the term is unchanged", lambda: terms(cluster) == before, 2)
    assert run.acquire("svc/orders")["state"] == "held"
