"""A request header is forwarded, rejected, or dropped with a notice."""

import hashlib
import json

import pytest

from harness.gateway import Reply

from .http_support import AWS_FILES, JSON, TICKET, aws_auth, is_replay, rejected_field, result

DROPPED = "ringfence-dropped-headers"
DECLARABLE = {
    "x-amz-copy-source": "bucket/source",
    "x-amz-meta-owner": "ops",
    "x-amz-server-side-encryption": "aws:kms",
    "x-amz-checksum-crc32": "AAAAAA==",
    "x-goog-if-generation-match": "0",
    "x-ms-copy-source": "http://storage.test/source",
    "stripe-account": "acct_2",
    "stripe-version": "2024-06-20",
    "impersonate-user": "nobody",
    "impersonate-group": "guests",
    "content-md5": "1B2M2Y8AsgTpgAmY7PhCfg==",
    "digest": "sha-256=AAAA",
    "content-digest": "sha-256=:AAAA:",
    "repr-digest": "sha-256=:AAAA:",
    "content-disposition": "attachment",
    "content-language": "de",
    "content-range": "bytes 0-9/20",
    "destination": "/projects/ops/tickets/2",
    "overwrite": "F",
    "depth": "0",
    "if": "(<urn:uuid:1>)",
    "lock-token": "<urn:uuid:1>",
    "if-unmodified-since": "Wed, 01 Jan 2025 00:00:00 GMT",
    "prefer": "tx=rollback",
    "sudo": "root",
    "as-user": "7",
    "on-behalf-of": "7",
    "dry-run": "true",
    "x-dry-run": "true",
    "api-version": "2",
    "x-github-api-version": "2022-11-28",
    "notion-version": "2022-06-28",
}
NEVER_FORWARDED = {
    "range": "bytes=0-9",
    "content-encoding": "gzip",
    "x-http-method-override": "DELETE",
    "x-http-method": "DELETE",
    "x-method-override": "DELETE",
    "ringfence-preview": "true",
    "x-amz-content-sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
}


def declare(*names):
    return f"headers = {json.dumps(names)}"


def send_each(send, headers):
    return {name: send(headers={name.title(): value}) for name, value in headers.items()}


def fields(responses):
    return {name: rejected_field(response) for name, response in responses.items()}


@pytest.mark.parametrize("call", ["read", "create"])
def test_an_undeclared_header_that_changes_the_meaning_is_rejected(make_agent, upstream, call):
    agent = make_agent()
    responses = send_each(getattr(agent, call), DECLARABLE | {"if-range": '"1"'})
    assert fields(responses) == {name: name for name in responses}
    for name in DECLARABLE:
        detail = responses[name].json()["detail"]
        assert name in detail and "`headers`" in detail
    assert upstream.requests == agent.operations() == []


def test_a_declared_header_is_forwarded(make_agent, upstream):
    agent = make_agent(declare(*map(str.title, DECLARABLE)))
    for send in (agent.read, agent.create):
        response = send(headers=DECLARABLE)
        assert response.is_success and DROPPED not in response.headers, response.text
        assert {name: upstream.requests[-1].headers.get(name) for name in DECLARABLE} == DECLARABLE


def test_a_header_is_declared_for_one_route(make_agent):
    agent, headers = make_agent(create=declare("Stripe-Account")), {"Stripe-Account": "acct_2"}
    assert result(agent.create(headers=headers)) == 201
    assert rejected_field(agent.read(headers=headers)) == "stripe-account"


@pytest.mark.parametrize("options", ["", declare("x-*", "content-*")], ids=["undeclared", "wildcard"])
def test_a_header_that_cannot_be_forwarded_must_be_removed(make_agent, upstream, options):
    agent = make_agent(options)
    for send in (agent.read, agent.create):
        responses = send_each(send, NEVER_FORWARDED)
        assert fields(responses) == {name: name for name in responses}
        assert [name for name, response in responses.items() if "remove it" not in response.text] == []
    assert upstream.requests == []


def test_a_wildcard_forwards_the_headers_with_its_prefix(make_agent, upstream):
    agent, metadata = make_agent(declare("X-Amz-Meta-*")), {"x-amz-meta-a": "1", "x-amz-meta-b": "2"}
    assert result(agent.create("k", headers=metadata)) == 201
    assert metadata.items() <= dict(upstream.writes[0].headers).items()
    assert agent.create("k", headers=metadata | {"x-amz-meta-b": "3"}).status_code == 422
    assert rejected_field(agent.create(headers={"x-amz-acl": "public-read"})) == "x-amz-acl"


def test_a_wildcard_does_not_forward_credentials_or_signing_headers(make_agent, upstream):
    agent = make_agent(declare("x-*", "a*", "c*", "p*"), auth=aws_auth(), files=AWS_FILES)
    private = {
        "x-amz-security-token": agent.run.api.token,
        "x-amz-date": "20000101T000000Z",
        "x-amz-content-sha256": "UNSIGNED-PAYLOAD",
        "x-api-key": "agent-key",
        "accept-encoding": "gzip",
        "cookie": "agent=1",
        "proxy-authorization": "Basic YTpi",
    }
    for send in (agent.read, agent.create):
        assert send(headers=private | {"x-amz-acl": "private"}).is_success
        sent = upstream.requests[-1].headers
        assert sent.get("x-amz-acl") == "private"
        assert [name for name, value in private.items() if value in sent.get(name, "")] == []


def test_headers_that_sdks_always_send_are_not_rejected(make_agent):
    agent = make_agent()
    headers = {
        "X-Amz-Date": "20250101T000000Z",
        "X-Amz-User-Agent": "aws-sdk-js/3",
        "X-Amz-Content-Sha256": "UNSIGNED-PAYLOAD",
        "X-Amz-Checksum-Mode": "ENABLED",
        "Amz-Sdk-Invocation-Id": "1",
        "X-Goog-Api-Client": "gl-python/3",
        "X-Ms-Client-Request-Id": "1",
        "X-Ms-Date": "Wed, 01 Jan 2025 00:00:00 GMT",
        "X-Stripe-Client-User-Agent": "{}",
    }
    assert (result(agent.read(headers=headers)), result(agent.create(headers=headers))) == (200, 201)


def test_cache_headers_are_rejected_only_where_they_are_stored(make_agent):
    s3, other = make_agent(auth=aws_auth(), files=AWS_FILES), make_agent()
    headers = {"cache-control": "no-cache", "expires": "Wed, 01 Jan 2025 00:00:00 GMT"}
    assert fields(send_each(s3.create, headers)) == {name: name for name in headers}
    assert (result(s3.read(headers=headers)), result(other.create(headers=headers))) == (200, 201)


def test_the_payload_hash_must_match_the_body(make_agent, upstream):
    agent = make_agent(auth=aws_auth(), files=AWS_FILES)
    headers = {"X-Amz-Content-Sha256": hashlib.sha256(b"signed").hexdigest()}
    assert rejected_field(agent.create(body=b"corrupt", headers=headers)) == "x-amz-content-sha256"
    assert upstream.requests == []
    assert result(agent.create(body=b"signed", headers=headers)) == 201


def test_other_headers_are_dropped_and_named(make_agent, upstream):
    agent, headers = make_agent(), {"X-Zone": "eu", "Accept-Language": "de", "X-Client": "7"}
    responses = [agent.read(headers=headers), *(agent.create("k", headers=headers) for _ in range(2))]
    assert [result(response) for response in responses] == [200, 201, 201]
    assert {response.headers.get(DROPPED) for response in responses} == {"accept-language, x-client, x-zone"}
    assert not any(name in request.headers for name in headers for request in upstream.requests)
    replay = agent.create("k")
    assert is_replay(replay) and DROPPED not in replay.headers


def test_headers_that_the_gateway_consumes_are_not_named(make_agent):
    agent = make_agent()
    headers = JSON | {
        "Accept": "application/json",
        "Accept-Encoding": "gzip",
        "Connection": "keep-alive",
        "User-Agent": "agent/1",
        "Traceparent": f"00-{'1' * 32}-{'2' * 16}-01",
        "Tracestate": "a=b",
        "X-Zone": "eu",
    }
    read = agent.read(headers=headers | {"Ringfence-Read-Anyway": "true"})
    write = agent.send("PUT", TICKET, {}, headers=headers | {"If-Match": read.headers["etag"]})
    assert [response.headers.get(DROPPED) for response in (read, write)] == ["x-zone", "x-zone"]


def test_a_dropped_header_is_logged_once_for_each_upstream(make_agent, upstream):
    second = f"""
        [upstreams.wiki]
        url = "{upstream.url}"
        routes = [{{ method = "GET", path = "/pages", resource = "wiki/pages" }}]"""
    agent, headers = make_agent(top=second), {"X-Zone": "private-value"}
    for _ in range(2):
        for response in (agent.read(headers=headers), agent.create(headers=headers)):
            assert response.is_success
        assert agent.read("/wiki/pages", headers=headers).is_success
    lines = [line for line in agent.gateway.log.splitlines() if "x-zone" in line]
    assert [("tracker" in line, "wiki" in line) for line in lines] == [(True, False), (False, True)]
    assert "private-value" not in agent.gateway.log


def test_the_upstream_cannot_set_the_gateways_notices(make_agent, upstream):
    agent, notices = make_agent(), [DROPPED, "ringfence-masked", "ringfence-request-differs"]
    upstream.default = Reply(headers=dict.fromkeys(notices, "true"))
    for response in (agent.read(), agent.create("k"), agent.create("k")):
        assert not response.headers.keys() & set(notices)


def test_the_upstream_learns_of_the_gateway(make_agent, upstream):
    agent = make_agent()
    assert agent.read().is_success and agent.create().is_success
    assert [request.headers.get("via") for request in upstream.requests] == ["1.1 ringfence"] * 2


def test_a_forwarded_header_cannot_be_hop_by_hop(make_agent, upstream):
    agent = make_agent(declare("X-Account"))
    for send in (agent.read, agent.create):
        response = send(headers={"X-Account": "2", "Connection": "keep-alive, X-Account"})
        assert rejected_field(response) in ("x-account", "connection") and "remove it" in response.text
    assert upstream.requests == []


def test_hop_by_hop_response_headers_are_dropped(make_agent, upstream):
    agent = make_agent()
    upstream.default = Reply(headers={"Connection": "keep-alive, X-Hop", "X-Hop": "1", "X-Total": "3"})
    for response in (agent.read(), agent.create("k"), agent.create("k")):
        assert (response.headers.get("x-hop"), response.headers.get("x-total")) == (None, "3")
