"""A key names one request, whatever its formatting."""

import hashlib
import json
from dataclasses import replace

import pytest

from .http_support import (
    APPROVAL,
    BODY,
    CONFLICT,
    FORM,
    JSON,
    TICKET,
    TICKETS,
    UNSUPPORTED,
    claim_without_digest,
    is_replay,
    result,
)

FILE = "/tracker/projects/ops/files/a"
TYPED = {"Content-Type": "application/json; version=2"}
# Each pair is a request and a retry that an upstream could read differently: the target, body and headers.
REINTERPRETATIONS = {
    "accept": [(FILE, b"", {"Accept": f"application/vnd.api.v{n}"}) for n in (1, 2)],
    "type parameter": [(FILE, b"{}", headers) for headers in (JSON, TYPED)],
    "type without a body": [
        (FILE, b"", {"Content-Type": name}) for name in ("application/x-directory", "a/b")
    ],
    "any version": [(FILE, b"", headers) for headers in ({"If-Match": "*"}, {})],
    "colon in the path": [(f"{FILE}{colon}publish", b"", {}) for colon in ("%3A", ":")],
    "comma in the query": [(f"{FILE}?ids=1{comma}2", b"", {}) for comma in ("%2C", ",")],
    "order of a query list": [
        (f"{FILE}?{q}", b"", {}) for q in ("i[][a]=1&i[][b]=2&i[][a]=3", "i[][a]=1&i[][a]=3&i[][b]=2")
    ],
    "order of query cases": [(f"{FILE}?{query}", b"", {}) for query in ("n=1&N=2", "N=2&n=1")],
    "order of form cases": [(FILE, body, FORM) for body in (b"n=1&N=2", b"N=2&n=1")],
    "order of a form list": [(FILE, body, FORM) for body in (b"i[][a]=1&i[][b]=2", b"i[][b]=2&i[][a]=1")],
    "order of JSON cases": [(FILE, body, JSON) for body in (b'[{"n":1,"N":2}]', b'[{"N":2,"n":1}]')],
    "trailing zero": [(FILE, body, JSON) for body in (b"[10.1]", b"[10.10]")],
    "integer or decimal": [(FILE, body, JSON) for body in (b"[8]", b"[8.0]")],
    "exponent": [(FILE, body, JSON) for body in (b"[100.0]", b"[1e2]")],
}


@pytest.mark.parametrize(
    ("headers", "first", "same", "different"),
    [
        (JSON, b'{"a":"A","b":[1,2]}', b'{ "b": [1, 2],\n"a": "\\u0041" }', b'{"a":"A","b":[2,1]}'),
        (JSON, b"[9007199254740993]", b"[9007199254740993]", b"[9007199254740992]"),
        (JSON, b"[0.10000000000000000001]", b"[0.10000000000000000001]", b"[0.10000000000000000002]"),
        (FORM, b"a=x+y&b=1&b=2", b"b=1&b=2&a=x%20y", b"a=x+y&b=2&b=1"),
        (FORM, b"a=%ff", b"a=%ff", b"a=%fe"),
        ({"Content-Type": "text/plain"}, b"a b", b"a b", b"a  b"),
    ],
    ids=["json", "large integer", "long decimal", "form", "binary form", "text"],
)
def test_bodies_are_compared_by_content(make_agent, upstream, headers, first, same, different):
    agent = make_agent()
    assert result(agent.create("k", first, headers=headers)) == 201
    assert is_replay(agent.create("k", same, headers=headers))
    assert result(agent.create("k", different, headers=headers)) == CONFLICT
    assert [request.body for request in upstream.requests] == [first]


def test_path_query_and_forwarded_headers_are_compared(make_agent, upstream):
    agent, path = make_agent('query = ["a", "b"]\nheaders = ["X-Account"]'), f"{TICKET}?a=1&b=2"
    first = agent.update("k", path="/tracker/projects/OPS/tickets/01?b=2&a=%31")
    assert agent.operation(first)["resource"] == "tickets/ops/1"
    assert is_replay(agent.send("PUT", path, BODY, key='"k"', headers={"X-Trace": "2"}))
    assert result(agent.send("PUT", path, BODY, key="k", headers={"X-Account": "2"})) == CONFLICT
    for other in (TICKET, f"{TICKET}?a=1&b=3", f"{TICKETS}/2?a=1&b=2"):
        assert result(agent.update("k", path=other)) == CONFLICT
    assert len(upstream.requests) == 1


def test_an_encoded_question_mark_is_not_a_query(make_agent):
    agent = make_agent('query = ["dry"]')
    assert result(agent.update("k", path="/tracker/projects/ops/files/a?dry=1")) == 200
    assert result(agent.update("k", path="/tracker/projects/ops/files/a%3Fdry=1")) == CONFLICT


def test_a_retry_that_could_mean_something_else_is_a_conflict(make_agent, upstream):
    agent, results = make_agent('query = ["*"]\nversion = { source = "header", required = false }'), {}
    for key, (case, (first, retry)) in enumerate(REINTERPRETATIONS.items()):
        results[case] = [
            result(agent.send("PUT", target, body, key=f"k{key}", headers=headers))
            for target, body, headers in (first, retry, first)
        ]
    assert results == {case: [200, CONFLICT, 200] for case in results}
    assert len(upstream.requests) == len(results)


def test_an_approved_body_cannot_be_resent_in_another_charset(make_agent, upstream):
    body = b'{"amount":1,"note":"+ACI-,+ACI-amount+ACI-:999,+ACI-z+ACI-:+ACI-"}'
    assert [json.loads(body.decode(charset))["amount"] for charset in ("utf-8", "utf-7")] == [1, 999]
    agent = make_agent(APPROVAL, create='show = ["/amount"]')
    agent.approve(agent.create("k", body, headers=JSON))
    reinterpreted = {"Content-Type": "application/json; charset=utf-7"}
    assert result(agent.create("k", body, headers=reinterpreted)) == UNSUPPORTED
    assert result(agent.create("k", body, headers=TYPED)) == CONFLICT
    assert upstream.requests == []
    assert result(agent.create("k", body, headers=JSON)) == 201


def test_the_marker_of_a_command_is_that_of_earlier_releases(make_agent):
    agent = make_agent('query = ["*"]\nheaders = ["X-Account"]')
    response = agent.send(
        "PUT", f"{FILE}:b?z=1+2&acl", b'{ "b": 10.10, "a": 1 }', headers=TYPED | {"X-Account": "2"}
    )
    assert agent.operation(response)["command"]["$gateway"] == {
        "request": f"PUT {FILE}%3Ab?acl=&z=1%202",
        "headers": {"x-account": "2"},
        "body_sha256": hashlib.sha256(b'content application/json\n{"a":1,"b":10.1}').hexdigest(),
    }


def test_an_approved_operation_without_a_digest_can_be_sent(make_agent, upstream):
    agent = make_agent(APPROVAL)
    agent.tenant.approve(claim_without_digest(agent, "k"))
    assert result(agent.create("k", {"title": "other"})) == CONFLICT
    assert result(agent.create("k")) == 201
    assert [request.json() for request in upstream.requests] == [BODY]


def test_a_finished_operation_without_a_digest_is_compared_by_its_marker(make_agent, upstream):
    agent = make_agent(APPROVAL)
    operation = claim_without_digest(agent, "k")
    agent.tenant.approve(operation)
    attempt = {"operation": operation["id"], "attempt": 1}
    start = {
        "starts": 0,
        "timeout_ms": 60_000,
        "resend_within_ms": 0,
        "checks_version": True,
        "needs_grant": False,
    }
    agent.gateway.api.call(
        "POST", "/v1/gateway/start", {"credential": agent.run.api.token, "request": attempt | start}
    )
    stored = {"status": 201, "body": {"headers": {"content-type": "text/plain"}, "text": "done"}}
    report = attempt | {"resource": "tickets/ops", "outcome": "succeeded", "result": stored}
    agent.gateway.api.call("POST", "/v1/gateway/report", report)
    for headers in ({}, {"Accept": "text/csv"}, TYPED):
        replay = agent.create("k", headers=headers)
        assert (result(replay), replay.text, replay.headers["content-type"]) == (201, "done", "text/plain")
    assert result(agent.create("k", {"title": "other"})) == CONFLICT
    assert upstream.requests == []


def test_a_multipart_upload_is_retried_with_another_boundary(make_agent, upstream):
    def upload(boundary, content):
        head = 'Content-Disposition: form-data; name="f"; filename="a.txt"'
        body = f"--{boundary}\r\n{head}\r\n\r\n{content}\r\n--{boundary}--\r\n".encode()
        return agent.create("k", body, headers={"Content-Type": f"multipart/form-data; boundary={boundary}"})

    agent = make_agent('approval = "writes"')
    agent.approve(upload("first", "hello"))
    assert result(upload("second", "changed")) == CONFLICT
    assert result(upload("third", "hello")) == 201
    assert is_replay(upload("fourth", "hello"))
    assert len(upstream.requests) == 1


def test_an_approved_write_is_not_sent_to_another_url(make_agent, upstream):
    agent = make_agent('approval = "writes"')
    agent.approve(agent.create("k"))
    moved = replace(agent, gateway=make_agent('approval = "writes"', url=f"{upstream.url}/prod").gateway)
    assert (result(moved.create("k")), upstream.requests) == (CONFLICT, [])
    assert result(agent.create("k")) == 201
    assert is_replay(moved.create("k"))


def test_a_multipart_upload_that_was_claimed_with_its_boundary_can_be_sent(make_agent, upstream):
    agent, content_type = make_agent(APPROVAL), "multipart/form-data; boundary=b"
    body = '--b\r\nContent-Disposition: form-data; name="a"\r\n\r\n1\r\n--b--\r\n'
    agent.tenant.approve(claim_without_digest(agent, "k", f"bytes {content_type}\n{body}"))
    responses = [agent.create("k", body.encode(), headers={"Content-Type": content_type}) for _ in range(2)]
    assert ([result(response) for response in responses], len(upstream.requests)) == ([201, 201], 1)
