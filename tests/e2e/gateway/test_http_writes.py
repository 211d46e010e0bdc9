"""The steps of a write, the meaning of status codes, and replay."""

from contextlib import closing
from urllib.parse import urlsplit

import httpx
import pytest

from harness import Proxy, reserve_port, wait_until
from harness.gateway import Reply

from .http_support import BODY, KEYS, TICKET, UNKNOWN, is_replay, result


def test_a_write_is_recorded_before_it_is_sent(make_agent, upstream, background):
    agent, gate = make_agent(KEYS), upstream.hold(201, {"id": 7})
    pending = background.submit(agent.create, "k")
    sent = upstream.wait_for(1)
    [operation] = agent.operations()
    assert (operation["state"], operation["resource"], operation["action"]) == (
        "running",
        "tickets/ops",
        "create",
    )
    assert (sent.method, sent.path, sent.json()) == ("POST", "/projects/ops/tickets", BODY)
    assert sent.headers["request-key"] == operation["id"]
    assert sent.headers["ringfence-fence"] == str(agent.run.lease["fence"])
    gate.set()
    response = pending.result()
    assert (result(response), response.json(), is_replay(response)) == (201, {"id": 7}, False)
    assert agent.operation(response)["state"] == "succeeded"


def test_a_write_needs_a_live_lease_for_its_resource_and_action(make_agent, upstream):
    agent = make_agent()
    agent.release()
    for other in (agent, agent.other(None), agent.other("tickets/dev/**"), agent.other("tickets/ops/1")):
        assert result(other.create("k")) == (403, "out_of_scope")
    agent.run.acquire(write_set=[{"scope": "tickets/ops", "mode": "optimistic", "actions": ["update"]}])
    assert result(agent.create("k")) == (403, "action_not_permitted")
    assert upstream.requests == []
    assert result(agent.other().create("k")) == 201


def test_an_expired_lease_sends_nothing(make_agent, upstream):
    agent = make_agent().other(None)
    path = f"/v1/leases/{agent.run.acquire('tickets/ops', ttl_ms=1000).lease['id']}"
    wait_until("the lease expires", lambda: agent.run.api.call("GET", path)["state"] != "held")
    assert result(agent.create()) == (403, "out_of_scope")
    assert upstream.requests == []


def test_another_replica_replays_the_response_without_a_lease(make_agent, upstream):
    first, second = make_agent(), make_agent().other(None)
    for status, body in (
        (200, bytes(range(256))),
        (201, '{ "é":  1.10 }'.encode()),
        (204, b""),
        (422, b"no"),
    ):
        upstream.script(
            Reply(status, body, {"Content-Type": "text/x-test", "Location": "/projects/ops/tickets/1"})
        )
        for agent in (first, second):
            response = agent.create(f"k{status}")
            assert (result(response), response.content) == (status, body)
            assert is_replay(response) == (agent is second)
            assert response.headers["content-type"] == "text/x-test"
            assert response.headers["location"] == agent.gateway.url + TICKET
    assert len(upstream.requests) == 4


def test_concurrent_copies_through_two_replicas_are_sent_once(make_agent, upstream, background):
    agents = [make_agent(top="limits.wait_ms = 25000") for _ in range(2)]
    responses = list(background.map(lambda agent: agent.create("k"), agents * 10))
    assert {(result(response), response.text) for response in responses} == {(201, '{"number": 1}')}
    assert sum(not is_replay(response) for response in responses) == len(upstream.requests) == 1


@pytest.mark.parametrize(
    ("declared", "states"),
    [
        (
            "",
            {
                "succeeded": [200, 201, 204],
                "failed": [400, 403, 404, 409, 412, 422],
                "queued": [401, 429],
                "unknown": [None, 202, 302, 307, 408, 500, 503],
            },
        ),
        (
            "status = { succeeded = [202, 303], failed = [501], no_effect = [503], unknown = [409] }",
            {"succeeded": [202, 303], "failed": [501], "queued": [503], "unknown": [409]},
        ),
    ],
    ids=["default", "declared"],
)
def test_the_status_decides_the_outcome(make_agent, upstream, declared, states):
    agent = make_agent(create=declared)
    for state, status in ((name, code) for name, codes in states.items() for code in codes):
        upstream.requests.clear()
        upstream.script(Reply(status))
        response = agent.create(f"k{status}")
        operation = agent.operation(response)
        assert operation["state"] == state, status
        retry = agent.create(f"k{status}")
        assert len(upstream.requests) == (2 if state == "queued" else 1), status
        if state == "unknown":
            assert result(response) == (status if status in (500, 503) else UNKNOWN)
            assert result(retry) == UNKNOWN
            agent.resolve(operation, "failed")
        else:
            assert (result(response), result(retry)) == (status, 201 if state == "queued" else status)


def test_a_failure_to_connect_costs_nothing(make_agent):
    unreachable = make_agent(url=f"http://127.0.0.1:{reserve_port()}")
    assert unreachable.create("k").status_code == unreachable.read().status_code == 503
    assert [operation["state"] for operation in unreachable.operations()] == ["queued"]
    assert result(make_agent().create("k")) == 201


def test_the_outcome_is_recorded_after_the_agent_disconnects(make_agent, upstream, background, cleanup):
    agent, gate = make_agent(), upstream.hold()
    proxy = cleanup.enter_context(closing(Proxy(urlsplit(agent.gateway.url).port)))
    agent.gateway.url = f"http://{proxy.address}"
    pending = background.submit(agent.create, "k")
    upstream.wait_for(1)
    proxy.cut()
    assert isinstance(pending.exception(), httpx.TransportError)
    gate.set()
    agent.wait_for_state("succeeded")


def test_a_route_can_waive_the_key(make_agent, upstream):
    agent = make_agent(create="key_optional = true")
    assert [agent.create(key).json()["number"] for key in ("", "", "k", "k")] == [1, 2, 3, 3]
    assert result(agent.update("")) == (400, "idempotency_key_missing")


def test_a_business_key_deduplicates_across_keys_and_principals(make_agent, upstream, cluster, tenant):
    agent = make_agent(create='business_key = "{/alert}"')
    upstream.script(Reply(201, b"private"))
    agent.create(body={"alert": "a"})
    assert agent.other().create(body={"alert": "a", "title": "reworded"}).text == "private"
    tenant.orchestrator = cluster.role("orchestrator", "stranger", tenant.name)
    response = agent.other().create(body={"alert": "a"})
    assert response.is_success and is_replay(response) and "private" not in response.text
    assert result(agent.create(body={})) == (400, "invalid_field")
    assert len(upstream.requests) == 1
    assert result(agent.create(body={"alert": "b"})) == 201


def test_principals_do_not_share_keys(make_agent, cluster, tenant):
    agent = make_agent()
    tenant.orchestrator = cluster.role("orchestrator", "stranger", tenant.name)
    assert [each.create("k").json()["number"] for each in (agent, agent.other())] == [1, 2]
