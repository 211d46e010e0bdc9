"""Message framing (RFC 9112), with hand-written requests and responses."""

import gzip

import httpx
import pytest

from .http_support import SECRET, TICKET, TICKETS, chunked, is_replay, raw_reply, rejected_field, result

CHUNKED = "Transfer-Encoding: chunked"
TEXT = "Content-Type: text/plain"
CONTENT = chunked(b"first ", b"second", b"")


def test_a_chunked_request_is_forwarded_with_its_length(make_agent, upstream):
    body = b"6;extension=1\r\nfirst \r\n" + chunked(b"second", b"")
    assert result(make_agent().send_raw("POST", TICKETS, TEXT, CHUNKED, body=body)) == 201
    [sent] = upstream.requests
    assert (sent.body, sent.headers.get("transfer-encoding")) == (b"first second", None)


def test_a_request_length_beside_chunks_does_not_truncate_the_write(make_agent, upstream):
    agent = make_agent()
    for headers in (("Content-Length: 5", CHUNKED), (CHUNKED, "Content-Length: 5")):
        assert agent.send_raw("POST", TICKETS, TEXT, *headers, body=CONTENT).status_code in (201, 400)
    assert {request.body for request in upstream.requests} <= {b"first second"}


def test_a_request_with_another_transfer_coding_is_rejected(make_agent, upstream):
    agent, body = make_agent(), chunked(gzip.compress(b"text"), b"")
    for headers in (["Transfer-Encoding: gzip, chunked"], ["Transfer-Encoding: gzip", CHUNKED]):
        response = agent.send_raw("POST", TICKETS, TEXT, *headers, body=body)
        assert rejected_field(response) == "transfer-encoding" and "remove it" in response.text
    assert upstream.requests == []


@pytest.mark.parametrize("announced", [["Trailer: X-Checksum"], []], ids=["announced", "unannounced"])
def test_a_request_with_trailers_is_rejected(make_agent, upstream, announced):
    body = chunked(b"text") + b"0\r\nX-Checksum: 1234\r\n\r\n"
    response = make_agent().send_raw("POST", TICKETS, TEXT, CHUNKED, *announced, body=body)
    assert result(response) == (400, "invalid_field") and "remove" in response.text
    assert upstream.requests == []


def test_a_request_with_ambiguous_framing_is_rejected(make_agent, upstream):
    agent = make_agent()
    for headers, body in (
        (["Content-Length: 4", "Content-Length: 2"], b"text"),
        (["Content-Length: +4"], b"text"),
        (["Transfer-Encoding: chunked, gzip"], CONTENT),
        ([CHUNKED], b"4\r\ntoo long\r\n0\r\n\r\n"),
    ):
        assert agent.send_raw("POST", TICKETS, TEXT, *headers, body=body).status_code == 400, headers
    assert upstream.requests == []


@pytest.mark.parametrize("length", [5, 500], ids=["shorter", "longer"])
def test_a_response_length_beside_chunks_is_ignored(make_agent, upstream, length):
    agent = make_agent()
    upstream.default = raw_reply(200, f"Content-Length: {length}", CHUNKED, "Connection: close", body=CONTENT)
    for response in (agent.send_raw("GET", TICKET), agent.create("k"), agent.create("k")):
        assert (result(response), response.content) == (200, b"first second")
        assert response.headers.get("content-length") in (None, "12")


def test_a_streamed_read_ignores_a_length_beside_chunks(make_agent, upstream):
    agent, content = make_agent(top="limits.response_bytes = 1000"), b"." * 100_000
    upstream.script(raw_reply(200, "Content-Length: 5", CHUNKED, body=chunked(content, b"")))
    assert len(agent.read().content) == len(content)


def test_a_response_can_end_with_its_connection(make_agent, upstream):
    agent, upstream.default = make_agent(), raw_reply(200, "Connection: close", body=b"text")
    for response in (agent.read(), agent.create()):
        assert (result(response), response.content) == (200, b"text")


def test_an_interim_response_is_not_the_outcome(make_agent, upstream):
    final = b"HTTP/1.1 422 Status\r\nContent-Length: 2\r\n\r\nno"
    upstream.script(raw_reply(103, "Link: </style>", body=final))
    response = make_agent().create()
    assert (result(response), response.text, response.headers["ringfence-state"]) == (422, "no", "failed")


@pytest.mark.parametrize(
    ("headers", "is_chunked"),
    [
        (["Transfer-Encoding: gzip"], False),
        (["Transfer-Encoding: gzip, chunked"], True),
        (["Transfer-Encoding: GZIP", CHUNKED], True),
    ],
    ids=["alone", "with chunked", "two lines"],
)
def test_a_response_with_another_transfer_coding_is_not_passed_on(make_agent, upstream, headers, is_chunked):
    agent, compressed = make_agent(), gzip.compress(SECRET.encode() * 9)
    body = chunked(compressed, b"") if is_chunked else compressed
    upstream.default = raw_reply(200, *headers, "Connection: close", body=body)
    responses = [agent.read(), agent.create("k"), agent.create("k")]
    assert [result(response) for response in responses] == [(503, "busy"), *[(422, "answer_too_large")] * 2]
    assert not any(compressed in response.content for response in responses)
    assert is_replay(responses[2]) and agent.operation(responses[2])["state"] == "succeeded"


def test_a_read_that_is_cut_short_is_not_a_success(make_agent, upstream):
    agent = make_agent()
    for framing, body in (("Content-Length: 100", b"part"), (CHUNKED, chunked(b"part"))):
        upstream.default = raw_reply(200, framing, body=body)
        try:
            response = agent.read()
        except httpx.TransportError:
            continue
        assert response.is_server_error and "ringfence-error" in response.headers
