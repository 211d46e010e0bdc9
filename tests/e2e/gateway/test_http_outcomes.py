"""Incomplete and unconfirmed responses, `Retry-After`, and replays."""

import base64
import gzip
import threading
import time
from email.utils import formatdate

import pytest

from harness.gateway import DROP, Reply

from .http_support import (
    KEYS,
    SECRET,
    TICKET,
    UNKNOWN,
    chunked,
    is_replay,
    masked,
    operation_id,
    raw_reply,
    result,
)

CHUNKED = "Transfer-Encoding: chunked"
JOB = b'{"job": "export-7", "cost": 10.10}'
ACCEPTED = Reply(202, JOB, {"Content-Type": "application/json", "Location": "/projects/ops/tickets/1"})


def test_a_write_whose_response_is_unfinished_is_not_overtaken(make_agent, upstream, cleanup):
    agent, finish, applied = make_agent(create="timeout_ms = 1500"), threading.Event(), []
    cleanup.callback(finish.set)

    def apply_late():
        yield b"working"
        finish.wait(60)
        applied.append("first")

    upstream.script(Reply(200, chunks=apply_late()))
    first = agent.create("k")
    assert (result(first), agent.operation(first)["state"]) == (UNKNOWN, "unknown")
    assert result(agent.update()) == result(agent.create("k")) == UNKNOWN
    assert (applied, len(upstream.requests)) == ([], 1)


@pytest.mark.parametrize(
    ("framing", "body"),
    [("Content-Length: 100", b"part"), (CHUNKED, chunked(b"part")), (CHUNKED, b"")],
    ids=["length", "chunks", "headers only"],
)
def test_a_response_that_is_cut_short_is_unknown_whatever_its_status(make_agent, upstream, framing, body):
    agent, states = make_agent(), {}
    for status in (200, 400, 429):
        upstream.script(raw_reply(status, framing, body=body))
        response = agent.update(path=f"{TICKET}{status}")
        states[status] = (result(response), agent.operation(response)["state"])
    assert states == dict.fromkeys(states, (UNKNOWN, "unknown"))


@pytest.mark.parametrize(
    ("headers", "body"),
    [({}, b"." * 2000), ({"Content-Encoding": "gzip"}, gzip.compress(b"text"))],
    ids=["too large", "compressed"],
)
def test_a_response_that_is_not_passed_on_has_an_outcome_only_if_it_ends(make_agent, upstream, headers, body):
    agent = make_agent(top="limits.response_bytes = 1000")
    for status, truncated, expected in (
        (201, False, ((422, "answer_too_large"), "succeeded")),
        (400, False, ((422, "answer_too_large"), "failed")),
        (201, True, (UNKNOWN, "unknown")),
    ):
        upstream.script(Reply(status, headers=headers, chunks=[body], truncated=truncated))
        response = agent.create()
        assert (result(response), agent.operation(response)["state"]) == expected


def test_the_caller_and_the_approver_learn_that_a_response_was_cut_short(make_agent, upstream):
    upstream.script(Reply(201, chunks=[b"part"], truncated=True))
    agent = make_agent()
    response = agent.create()
    assert result(response) == UNKNOWN
    for detail in response.json()["detail"], agent.operation(response)["detail"]:
        assert "with status 201, but the rest of the response did not arrive" in detail


def test_a_resend_settles_a_write_whose_response_was_cut_short(make_agent, upstream):
    upstream.script(Reply(201, chunks=[b"part"], truncated=True), Reply(201, b"whole"))
    response = make_agent(KEYS).create()
    assert (result(response), response.text) == (201, "whole")


@pytest.mark.parametrize(
    "retry_after", [lambda: "1", lambda: formatdate(time.time() + 2, usegmt=True)], ids=["seconds", "date"]
)
def test_a_resend_waits_for_retry_after(make_agent, upstream, retry_after):
    agent, arrivals = make_agent(KEYS), []

    def respond(_):
        arrivals.append(time.monotonic())
        return Reply(503, headers={"Retry-After": retry_after()}) if len(arrivals) == 1 else Reply(201)

    upstream.default = respond
    assert result(agent.create()) == 201
    assert arrivals[1] - arrivals[0] >= 0.99


@pytest.mark.parametrize(
    ("replies", "expected"),
    [([503], 503), ([202], UNKNOWN), ([None, 429], UNKNOWN)],
    ids=["unavailable", "accepted", "limited resend"],
)
def test_a_long_retry_after_is_left_to_the_agent(make_agent, upstream, replies, expected):
    agent = make_agent(KEYS)
    upstream.script(*(Reply(status, headers={"Retry-After": "120"}) for status in replies))
    response = agent.create()
    assert (result(response), len(upstream.requests)) == (expected, len(replies))
    assert response.headers["retry-after"] == "120" and response.headers["ringfence-state"] == "unknown"


@pytest.mark.parametrize("value", ["soon", "-1", "Wed, 01 Jan 2020 00:00:00 GMT"])
def test_an_invalid_or_past_retry_after_does_not_prevent_a_resend(make_agent, upstream, value):
    upstream.script(Reply(503, headers={"Retry-After": value}))
    assert result(make_agent(KEYS).create()) == 201


@pytest.mark.parametrize("status", [202, 303])
def test_an_unconfirmed_response_reaches_the_agent_and_its_retries(make_agent, upstream, status):
    agents = make_agent(), make_agent()
    upstream.script(Reply(status, JOB, ACCEPTED.headers))
    for agent in agents:
        response = agent.create("k")
        assert (result(response), response.headers.get("location")) == (UNKNOWN, agent.gateway.url + TICKET)
        unconfirmed = response.json()["upstream"]
        assert (unconfirmed["status"], unconfirmed["text"]) == (status, JOB.decode())
        assert unconfirmed["headers"]["content-type"] == "application/json"
    assert len(upstream.requests) == 1


def test_an_unconfirmed_response_is_shown_to_the_resolver(make_agent, upstream, cluster, tenant):
    agent = make_agent()
    upstream.script(ACCEPTED)
    operation = operation_id(agent.create())
    stored = tenant.approver.call("GET", f"/v1/operations/{operation}").get("result") or {}
    assert (stored.get("status"), stored.get("reference")) == (202, ACCEPTED.headers["Location"])
    assert stored["body"]["unconfirmed"]["text"] == JOB.decode()
    shown = cluster.cli("op", "show", operation, token=tenant.approver.token).stdout
    assert all(text in shown for text in ("unknown", "202", "/projects/ops/tickets/1", "export-7", "10.10"))


@pytest.mark.parametrize(("state", "expected"), [("succeeded", 200), ("failed", (409, "invalid_transition"))])
def test_an_unconfirmed_response_is_never_replayed_as_the_outcome(make_agent, upstream, state, expected):
    agent = make_agent()
    upstream.script(ACCEPTED)
    agent.resolve(agent.operation(agent.create("k")), state)
    response = agent.create("k")
    assert (result(response), response.headers["ringfence-state"]) == (expected, state)
    assert response.json()["upstream"]["text"] == JOB.decode()


def test_an_unconfirmed_response_is_masked_and_can_be_binary(make_agent, upstream):
    agent = make_agent()
    upstream.script(Reply(202, b"\xff" + SECRET.encode(), {"Location": f"/jobs?token={SECRET}"}))
    for _ in range(2):
        response = agent.create("k")
        assert base64.b64decode(response.json()["upstream"]["base64"]) == b"\xff" + masked(SECRET).encode()
        assert response.headers["ringfence-masked"] == "true"
        assert SECRET not in f"{response.text} {response.headers.raw} {agent.operations()}"


def test_a_lost_resend_does_not_erase_an_unconfirmed_response(make_agent, upstream):
    agent, upstream.default = make_agent(KEYS), DROP
    upstream.script(ACCEPTED)
    for _ in range(2):
        response = agent.create("k")
        assert response.json()["upstream"]["text"] == JOB.decode()
    assert agent.operation(response)["result"]["status"] == 202
    upstream.script(Reply(201, b"done"))
    assert [agent.create("k").text for _ in range(2)] == ["done", "done"]


def test_an_unconfirmed_response_is_not_shown_to_another_principal(make_agent, upstream, cluster, tenant):
    agent = make_agent(create='business_key = "{/title}"')
    upstream.script(ACCEPTED)
    assert "export-7" in agent.create().text
    tenant.orchestrator = cluster.role("orchestrator", "stranger", tenant.name)
    stranger = agent.other()
    for response in (stranger.create(), stranger.update(), stranger.read()):
        assert result(response) == UNKNOWN
        assert "export-7" not in response.text and "location" not in response.headers


def comparable(response):
    """Return the status, the body, and the values of each header in their order."""
    names = response.headers.keys() - {"date", "idempotency-replayed"}
    return response.status_code, response.content, {name: response.headers.get_list(name) for name in names}


@pytest.mark.parametrize("status", [201, 422])
@pytest.mark.parametrize("source", ["gateway", "header"])
def test_a_replay_equals_the_first_response(make_agent, upstream, source, status):
    agent = make_agent(f'version = {{ source = "{source}", required = false }}')
    headers = [
        'ETag: "upstream-7"',
        "Content-Type: text/csv; charset=utf-8",
        'Content-Disposition: attachment; filename="grüße.csv"',
        'Link: </projects/ops/tickets?page=2>; rel="next"',
        'Link: </projects/ops/tickets?page=9>; rel="last"',
        "X-Amz-Version-Id: 3",
        "X-Warning: b, c",
        "X-Warning: a",
        "X-Empty:",
    ]
    upstream.script(raw_reply(status, *headers, "Content-Length: 3", body=b"a,b"))
    first = agent.create("k")
    assert (result(first), first.headers.get_list("x-warning")) == (status, ["b, c", "a"])
    assert result(agent.update()) == 200
    replay = agent.create("k")
    assert is_replay(replay) and comparable(replay) == comparable(first)


def test_a_replay_adds_no_header_to_an_empty_response(make_agent, upstream):
    agent = make_agent()
    upstream.script(raw_reply(204))
    first, replay = agent.update("k"), agent.update("k")
    assert comparable(replay) == comparable(first)
