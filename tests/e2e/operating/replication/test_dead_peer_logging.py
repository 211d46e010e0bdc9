"""The leader logs a dead peer's changes of state and a periodic summary, not every failed request."""

import re

import pytest

from harness import holds_for, wait_until

MAX_WARNINGS = 6


def warnings(log):
    return [line for line in log.splitlines() if re.search(r"\b(WARN|ERROR)\b", line)]


@pytest.mark.matrix
@pytest.mark.parametrize("until_summary", [False, pytest.param(True, marks=pytest.mark.long)])
def test_dead_peer_causes_few_warnings(make_cluster, until_summary):
    cluster = make_cluster(config={"raft.election_ms": 600})
    run, leader, follower = cluster.run(), cluster.leader(), cluster.followers()[0]
    lease = run.acquire("item/1")
    start = len(leader.log)

    def log():
        return leader.log[start:]

    follower.kill()
    holds_for("writes succeed", lambda: run.call("POST", f"/v1/leases/{lease['id']}/renew", {}), 4)
    assert len(warnings(log())) <= MAX_WARNINGS, log()
    wait_until("the outage is logged", lambda: "peer is unreachable" in log())
    assert log().count("peer is unreachable") == 1
    if until_summary:
        mentions = log().count("unreachable")
        wait_until("a summary is logged", lambda: log().count("unreachable") > mentions, 120)

    follower.start().wait_ready()
    wait_until("the recovery is logged", lambda: "peer is reachable again" in log())
    assert log().count("peer is reachable again") == 1
    assert len(warnings(log())) <= MAX_WARNINGS, log()
