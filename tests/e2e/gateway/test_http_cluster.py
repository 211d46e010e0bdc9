"""Races between gateway processes, and failures of the cluster."""

import httpx

from approvals.rules.tenant import Tenant
from harness import wait_until
from harness.gateway import DROP, Reply

from .http_support import (
    CONFLICT,
    UNKNOWN,
    is_replay,
    result,
)


def test_two_replicas_send_one_of_several_concurrent_writes(make_agent, upstream, background):
    agents = [make_agent(top="limits.wait_ms = 25000") for _ in range(2)]
    copies = list(background.map(lambda agent: agent.create("k"), agents * 10))
    assert {(result(response), response.text) for response in copies} == {(201, '{"number": 1}')}
    assert sum(not is_replay(response) for response in copies) == len(upstream.writes) == 1
    [etag] = {agent.read().headers["etag"] for agent in agents}
    edits = list(background.map(lambda agent: result(agent.update(etag=etag)), agents * 3))
    assert (edits.count(200), edits.count((412, "stale_version")), len(upstream.writes)) == (1, 5, 2)


def test_a_replay_a_bound_key_and_an_unknown_write_survive_a_restart(make_agent, make_cluster, upstream):
    cluster, other = make_cluster(1), {"title": "other"}
    agent = make_agent(create='business_key = "{/title}"', tenant=Tenant(cluster))
    upstream.script(Reply(200), Reply(429), Reply(201), DROP)
    agent.update("done")
    assert [result(agent.create(key)) for key in ("limited", "bound")] == [429, 201]
    agent.update("lost")
    cluster.nodes[0].kill()
    cluster.start()
    assert is_replay(agent.update("done"))
    assert result(agent.create("bound", other)) == CONFLICT
    assert result(agent.update("lost")) == result(agent.create(body=other)) == UNKNOWN
    assert len(upstream.requests) == 4


def test_nothing_is_sent_without_a_quorum(make_agent, make_cluster, upstream, background, cleanup):
    cluster = make_cluster(3)
    agent = make_agent(tenant=Tenant(cluster))
    agent.gateway.client = cleanup.enter_context(httpx.Client(timeout=120, trust_env=False))
    followers = cluster.followers()
    for node in followers:
        node.kill()
    calls = [background.submit(agent.create, "k"), background.submit(agent.read)]
    assert [call.result().status_code for call in calls] == [503, 503]
    assert [agent.gateway.get(path).status_code for path in ("/healthz", "/readyz")] == [200, 503]
    assert upstream.requests == []
    followers[0].start().wait_ready()
    wait_until("the write succeeds", lambda: agent.create("k").is_success)
    assert len(upstream.requests) == 1
