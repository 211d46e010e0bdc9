"""A key names one request, whatever its formatting."""

import pytest

from .http_support import BODY, FORM, JSON, TICKET, TICKETS, is_replay, result

CONFLICT = (422, "fingerprint_conflict")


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
