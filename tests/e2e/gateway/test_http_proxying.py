"""Reads, headers, links, connections and size limits."""

import threading
from contextlib import closing

import httpx
import pytest

from harness.api import HTTP
from harness.gateway import MockUpstream, Reply

from .http_support import TICKET, TICKETS, UNKNOWN, is_replay, result


def test_a_read_needs_no_lease_but_is_limited_and_audited(make_agent, upstream):
    agent = make_agent().other(None, allow=["tickets/ops/**"])
    assert agent.read().json() == {"number": 1}
    record = agent.wait_for_record("gateway.read")
    assert (record["run"], record["resource"]) == (agent.run.id, "tickets/ops/1")
    head = agent.send("HEAD", TICKET)
    assert (result(head), head.headers["content-length"]) == (200, "13")
    assert result(agent.read("/tracker/projects/dev/tickets")) == (403, "outside_allowance")
    assert (len(upstream.requests), agent.operations()) == (2, [])
    assert len(agent.read("/_ringfence/routes").json()["routes"]) == 5
    assert agent.other(None, allow=["dns/zone"]).read("/_ringfence/routes").json()["routes"] == []


def test_only_allowed_headers_reach_the_upstream(make_agent, upstream):
    agent = make_agent('headers = ["X-Version"]')
    token = agent.run.api.token
    headers = dict.fromkeys(
        ["Cookie", "X-Api-Key", "X-Session", "Proxy-Authorization", "Ringfence-Fence", "Ringfence-Grant"],
        token,
    )
    for send in (agent.read, agent.create):
        assert send(headers=headers | {"X-Version": "2"}).is_success
        sent = upstream.requests[-1].headers
        assert (sent["x-version"], sent["host"]) == ("2", f"127.0.0.1:{upstream.port}")
        assert token not in " ".join(sent.values())
    for response in (
        agent.create(body={"token": token}),
        agent.read(f"{TICKETS}?page={token}"),
        agent.read(headers={"X-Version": token}),
    ):
        assert result(response) == (400, "invalid_field")
    assert len(upstream.requests) == 2


def test_cookies_and_reserved_headers_do_not_reach_the_agent(make_agent, upstream):
    agent = make_agent()
    upstream.default = Reply(
        headers={"Set-Cookie": "a=b", "Ringfence-Error": "x", "Idempotency-Replayed": "true", "X-Total": "3"}
    )
    for response in (agent.read(), agent.create()):
        assert (result(response), is_replay(response), response.headers["x-total"]) == (200, False, "3")
        assert "set-cookie" not in response.headers


def test_redirects_are_not_followed(make_agent, upstream, cleanup):
    agent, elsewhere = make_agent(), cleanup.enter_context(closing(MockUpstream()))
    upstream.default = Reply(307, headers={"Location": elsewhere.url})
    response = agent.read()
    assert (result(response), response.headers["location"]) == (307, elsewhere.url)
    assert result(agent.create()) == UNKNOWN
    assert elsewhere.requests == []


def test_pagination_links_lead_through_the_gateway(make_agent, upstream):
    agent, path = make_agent(url=f"{upstream.url}/api/"), "/api/projects/ops/tickets"
    links = f'<{upstream.url}{path}?page=2>; rel="next", <{path}?page=9>; rel="last", </apiary>; rel="help"'
    upstream.script(Reply(headers={"Link": links, "Location": f"{upstream.url}{path}/1"}))
    response, base = agent.read(TICKETS), agent.gateway.url + TICKETS
    assert [link["url"] for link in response.links.values()] == [
        f"{base}?page=2",
        f"{base}?page=9",
        "/apiary",
    ]
    assert response.headers["location"] == f"{base}/1"
    assert HTTP.get(response.links["next"]["url"], headers=agent.run.api.headers).is_success
    assert upstream.requests[-1].path == f"{path}?page=2"


def test_a_read_is_streamed_beyond_the_response_limit(make_agent, upstream):
    agent, received = make_agent(top="limits.response_bytes = 1000"), threading.Event()

    def chunks():
        yield b"first\n"
        received.wait(60)
        yield b"." * 200_000

    upstream.script(Reply(chunks=chunks()))
    with HTTP.stream("GET", agent.gateway.url + TICKET, headers=agent.run.api.headers) as response:
        lines = response.iter_lines()
        assert next(lines) == "first"
        received.set()
        assert len(next(lines)) == 200_000


def test_a_streamed_read_that_is_cut_short_is_aborted(make_agent, upstream):
    upstream.script(Reply(chunks=[b"." * 2000], truncated=True))
    with pytest.raises(httpx.TransportError):
        make_agent(top="limits.response_bytes = 1000").read()


def test_a_response_beyond_the_limit_is_an_error_with_an_outcome(make_agent, upstream):
    agent = make_agent(top="limits.response_bytes = 1000")
    upstream.script(Reply(201, b"." * 1001))
    for _ in range(2):
        response = agent.create("k")
        assert (result(response), agent.operation(response)["state"]) == (
            (422, "answer_too_large"),
            "succeeded",
        )
    assert len(upstream.writes) == 1


def test_a_response_too_large_to_store_is_returned_once(make_agent, upstream):
    agent = make_agent()
    # JSON escaping makes the second body six times as large.
    for key, body in (("long", b"." * 200_000), ("escaped", b"\x01" * 90_000)):
        upstream.script(Reply(201, body, {"Location": "/" + "x" * 3000}))
        assert agent.create(key).content == body
        replay = agent.create(key)
        assert result(replay) == (422, "answer_too_large") or replay.content == body
    assert len(upstream.requests) == 2
