"""Version checks, by the gateway or by the upstream."""

import pytest

from harness.gateway import Reply

from .http_support import BODY, TICKET, TICKETS, is_replay, result

STALE = (412, "stale_version")


def test_one_of_several_edits_from_the_same_read_wins(make_agent, upstream, background):
    agents = [make_agent(top="limits.wait_ms = 25000") for _ in range(2)]
    [etag] = {agent.read().headers["etag"] for agent in agents}
    results = list(background.map(lambda agent: result(agent.update(etag=etag)), agents * 3))
    assert (results.count(200), results.count(STALE)) == (1, 5)
    [sent] = upstream.writes
    assert "if-match" not in sent.headers


def test_an_etag_never_recurs_although_the_content_does(make_agent, upstream):
    agent, upstream.default = make_agent(), Reply(200, BODY, {"ETag": '"content-hash"'})
    etags = [agent.read().headers["etag"]]
    for key in "ab":
        etags.append(agent.update(key, etags[-1]).headers["etag"])
    assert len(set(etags)) == 3
    assert is_replay(agent.update("a", etags[0]))
    for etag in (*etags[:2], '"content-hash"', agent.read(TICKETS).headers["etag"]):
        assert result(agent.update("c", etag)) == STALE
    assert result(agent.update("c", agent.read().headers["etag"])) == 200


def test_only_overlapping_writes_invalidate_an_etag(make_agent):
    agent = make_agent()
    parent, child = (agent.read(path).headers["etag"] for path in (TICKETS, TICKET))
    agent.update(path=f"{TICKETS}/10")
    assert result(agent.create(headers={"If-Match": parent})) == STALE
    child = agent.update(etag=child).raise_for_status().headers["etag"]
    agent.create()
    assert result(agent.update(etag=child)) == STALE


@pytest.mark.parametrize(("slow", "fast"), [("read", "update"), ("update", "read")])
def test_a_read_that_overlaps_a_write_gets_a_stale_etag(make_agent, upstream, background, slow, fast):
    agent, gate = make_agent(), upstream.hold(200)
    pending = background.submit(getattr(agent, slow))
    upstream.wait_for(1)
    responses = {fast: getattr(agent, fast)()}
    gate.set()
    responses[slow] = pending.result()
    assert result(agent.update(etag=responses["read"].headers["etag"])) == STALE


def test_an_attempt_without_effect_keeps_its_etag_until_another_write(make_agent, upstream):
    agent = make_agent()
    etag = agent.read().headers["etag"]
    upstream.script(Reply(429), Reply(429))
    assert [result(agent.update("k", etag)) for _ in range(2)] == [429, 429]
    agent.update()
    assert result(agent.update("k", etag)) == STALE


def test_the_etag_of_a_404_allows_one_creation(make_agent, upstream):
    agent = make_agent("version.required = true")
    assert result(agent.update()) == (428, "precondition_required")
    upstream.script(Reply(404))
    etag = agent.read().headers["etag"]
    assert [result(agent.update(etag=etag)) for _ in range(2)] == [200, STALE]


def test_a_precondition_that_nothing_would_check_is_rejected(make_agent, upstream):
    agent = make_agent()
    for headers in ({"If-Match": "*"}, {"If-Match": '"a", "b"'}, {"If-None-Match": "*"}):
        assert agent.create(headers=headers).status_code == 400, headers
    assert upstream.requests == []


def test_header_versions_are_forwarded(make_agent, upstream):
    agent = make_agent('version = { source = "header", required = true }')
    upstream.script(Reply(headers={"ETag": 'W/"7"'}), Reply(304), Reply(412))
    assert agent.read().headers["etag"] == 'W/"7"'
    assert result(agent.read(headers={"If-None-Match": 'W/"7"'})) == 304
    assert result(agent.update(etag='W/"7"')) == 412
    assert upstream.requests[1].headers["if-none-match"] == upstream.writes[0].headers["if-match"] == 'W/"7"'
    assert result(agent.update()) == (428, "precondition_required")
    assert result(agent.create(headers={"If-None-Match": "*"})) == 201


def test_a_body_version_cannot_be_replaced_by_if_match(make_agent, upstream):
    agent = make_agent('version = { source = "body", pointer = "/meta/version", required = true }')
    assert result(agent.update(etag='"7"')) == (400, "invalid_precondition")
    assert result(agent.update()) == (428, "precondition_required")
    body = {"meta": {"version": "7"}}
    assert agent.operation(agent.update(body=body))["expected_version"] == "7"
    assert [request.json() for request in upstream.requests] == [body]


@pytest.mark.parametrize("source", ["gateway", "header"])
def test_an_update_without_a_version_needs_an_exclusive_lease(make_agent, upstream, source):
    agent = make_agent(f'version.source = "{source}"')
    assert result(agent.update("k")) == (428, "precondition_required")
    assert upstream.requests == []
    assert result(agent.create()) == 201
    agent.release()
    agent.run.api.acquire("tickets/ops/**", "exclusive")
    assert result(agent.update("k")) == 200


def test_a_direct_operation_does_not_start_during_a_gateway_write(make_agent, upstream, background):
    agent, gate = make_agent(), upstream.hold()
    running = background.submit(agent.create)
    upstream.wait_for(1)
    operation = agent.run.try_claim(resource="tickets/ops/1").json()
    start = ("POST", f"/v1/operations/{operation['id']}/start", {"lease": agent.run.lease["id"]})
    early = agent.run.api.send(*start)
    gate.set()
    assert (early.status_code, result(running.result())) == (409, 201)
    assert agent.run.api.call(*start)["state"] == "running"


def test_the_gateway_checks_if_match_on_a_read(make_agent, upstream):
    agent = make_agent()
    headers = {"If-Match": agent.read().headers["etag"]}
    assert result(agent.read(headers=headers)) == 200
    assert "if-match" not in upstream.requests[-1].headers
    agent.update()
    assert result(agent.read(headers=headers)) == STALE


def test_if_match_on_a_read_is_forwarded_with_header_versions(make_agent, upstream):
    upstream.script(Reply(412))
    assert result(make_agent('version.source = "header"').read(headers={"If-Match": '"7"'})) == 412
    assert upstream.requests[0].headers.get("if-match") == '"7"'
