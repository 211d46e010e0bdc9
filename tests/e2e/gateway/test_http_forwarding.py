"""The upstream receives the path, query and body that the agent sent."""

import json

import pytest

from harness.gateway import DROP, Reply

from .http_support import (
    FORM,
    INVALID,
    JSON,
    LOOKUP,
    TICKET,
    TICKETS,
    UNSUPPORTED,
    operation_id,
    result,
)

FILES = "/tracker/projects/ops/files"
ANY_QUERY = 'query = ["*"]'
QUERIES = [
    "i[][a]=1&i[][b]=2&i[][a]=3",
    "i%5B%5D=2&i%5b%5d=1",
    "z=1&a=2&z=0",
    "acl",
    "uploads&prefix=",
    "q=a+b&r=a%20b&s=a%2Bb",
    "filter=a:b,c/d@e&x=%41",
    "a=1&&b=2&",
    "a=b=c",
    "list=1;2",
]


def targets(upstream):
    return ["/tracker" + request.path for request in upstream.requests]


@pytest.mark.parametrize("method", ["GET", "PUT"])
def test_the_query_is_sent_unchanged(make_agent, upstream, method):
    agent, sent = make_agent(ANY_QUERY), [f"{TICKET}?{query}" for query in QUERIES]
    for target in sent:
        assert result(agent.send(method, target)) == 200, target
    assert targets(upstream) == sent


def test_the_path_is_sent_unchanged(make_agent, upstream):
    names = ["topic:publish", "topic%3Apublish", "a+b", "a%2Bb", "a@b,c=d", "$a!(b)*'&", "%7Ea%41", "%c3%a9"]
    agent, sent = make_agent(), [f"{FILES}/{name}" for name in names]
    for target in sent:
        assert result(agent.update(path=target)) == 200, target
    assert targets(upstream) == sent


def test_only_an_integer_is_sent_in_its_canonical_form(make_agent, upstream):
    assert result(make_agent().update(path="/tracker/projects/OPS/tickets/010")) == 200
    assert targets(upstream) == ["/tracker/projects/OPS/tickets/10"]


def test_a_semicolon_cannot_add_a_parameter(make_agent, upstream):
    agent = make_agent('query = ["a", "b"]')
    rejected = [f"{FILES}/report;version=2", f"{FILES}/a;x/b", f"{TICKET}?a=1;sudo=root"]
    assert [result(agent.update(path=target)) for target in rejected] == [INVALID] * 3
    accepted = [f"{FILES}/report%3Bversion=2", f"{TICKET}?a=1;b=2", f"{TICKET}?a=1%3Bsudo=root"]
    assert [result(agent.update(path=target)) for target in accepted] == [200] * 3
    assert targets(upstream) == accepted


def without_marker(sent, operation):
    """Return the bodies that remain if the member and one comma beside it are removed."""
    member = f'"marker":"{operation}"'.encode()
    return [sent.replace(part, b"", 1) for part in (member + b",", b"," + member, member)]


@pytest.mark.parametrize(
    "body",
    [
        b'{"price":10.10,"factor":1E+2,"zero":-0}',
        b'{"id":123456789012345678901,"amount":1.234567890123456789}',
        b' {\n  "z" : "\\u0041\\/}",\t"a": [ {"marker": 1.50} ]\n}\n',
        b"{ }",
    ],
    ids=["decimals", "long numbers", "order and whitespace", "empty"],
)
def test_the_lookup_marker_is_the_only_change_to_the_body(make_agent, upstream, body):
    response = make_agent(create=LOOKUP).create(body=body, headers=JSON)
    assert result(response) == 201, response.text
    [sent] = upstream.writes
    assert sent.json() == json.loads(body) | {"marker": operation_id(response)}
    assert body in without_marker(sent.body, operation_id(response))


def test_a_nested_lookup_marker_gets_its_parents(make_agent, upstream):
    agent = make_agent(create=LOOKUP.replace('insert_at = "/marker"', 'insert_at = "/meta/tags/marker"'))
    for meta in ("", '"meta":{"v":1.0},', '"m\\u0065ta":{"tags":{"v":1.0}},', '"other":{"meta":{}},'):
        body = f'{{{meta}"price":10.10}}'
        marker = operation_id(agent.create(body=body.encode(), headers=JSON))
        expected = json.loads(body, parse_float=str)
        expected.setdefault("meta", {}).setdefault("tags", {})["marker"] = marker
        assert json.loads(upstream.writes[-1].body, parse_float=str) == expected
    for body in ({"meta": []}, {"meta": {"tags": {"marker": "mine"}}}, [1]):
        assert result(agent.create(body=body)) == INVALID, body


def test_a_lookup_compares_long_numbers_exactly(make_agent, upstream):
    agent = make_agent(create=LOOKUP.replace('"/state" = "done"', '"/id" = "{/id}"'))

    def found(number):
        return lambda _: Reply(
            body=b'{"id":%d,"marker":"%b"}' % (number, upstream.writes[0].json()["marker"].encode())
        )

    upstream.script(DROP, found(10**20 + 2), found(10**20 + 1))
    assert [agent.create("k", {"id": 10**20 + 1}).status_code for _ in range(2)] == [409, 200]


@pytest.mark.parametrize(
    ("headers", "ascii_body", "utf8_body"),
    [(JSON, b'{"a":"b"}', '{"a":"é"}'.encode()), (FORM, b"a=b", b"a=%C3%A9")],
    ids=["json", "form"],
)
def test_json_and_forms_must_be_utf8(make_agent, upstream, headers, ascii_body, utf8_body):
    agent = make_agent()

    def send(parameters, body):
        return result(agent.create(body=body, headers={"Content-Type": headers["Content-Type"] + parameters}))

    others = ["; charset=utf-7", ';CHARSET="UTF-16"', "; charset=ibm037", "; charset=utf-8; charset=utf-7"]
    assert {each: send(each, ascii_body) for each in others} == dict.fromkeys(others, UNSUPPORTED)
    legacy = [f"; charset={name}" for name in ("us-ascii", "ISO-8859-1", "windows-1252")]
    assert {each: send(each, utf8_body) for each in legacy} == dict.fromkeys(legacy, UNSUPPORTED)
    assert upstream.requests == []
    for parameters, body in [*((each, ascii_body) for each in legacy), ('; charset="UTF-8"', utf8_body)]:
        assert send(parameters, body) == 201, parameters
        sent = upstream.writes[-1]
        assert (sent.headers["content-type"], sent.body) == (headers["Content-Type"] + parameters, body)


def test_other_bodies_keep_their_charset(make_agent, upstream):
    headers, body = {"Content-Type": "text/csv; charset=utf-16"}, "a,é".encode("utf-16")
    assert result(make_agent().send("POST", TICKETS, body, headers=headers)) == 201
    assert (upstream.writes[0].headers["content-type"], upstream.writes[0].body) == (*headers.values(), body)
