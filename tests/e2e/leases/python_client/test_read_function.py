"""`read` as a function, against scripted responses. `jobs/endpoints` has real clients and a real guard."""

import contextvars

import httpx
import pytest
import ringfence

from harness import reserve_port
from harness.gateway import Reply

from .support import SCOPE
from .test_retries import each_library

POSITION = "Ringfence-Read-Position"


@pytest.fixture
def lease(run):
    with run.lease(SCOPE) as lease:
        yield lease


def is_query(request):
    return request.body == b'"query"'


@each_library
def test_only_a_request_that_the_function_accepts_is_a_read(lease, upstream, send):
    position = f"{'a' * 20}.{1:013}"
    upstream.script(Reply(headers={POSITION: position}))
    for read, body in [
        (is_query, "query"),
        (is_query, "mutation"),
        (lambda _: 1 / 0, "query"),
        (str, "query"),
    ]:
        send("POST", upstream.url, json=body, auth=ringfence.GuardAuth(lease, read=read))

    sent = [request.headers for request in upstream.requests]
    assert [("Ringfence-Grant" in each, "Idempotency-Key" in each) for each in sent[:2]] == [
        (False, False),
        (True, True),
    ]
    assert sent[1][POSITION].startswith(position)
    assert all("Ringfence-Grant" in each for each in sent[2:])


def test_a_write_that_has_lost_the_context_of_retry_on_conflict_is_reported(lease, upstream, caplog):
    auth = ringfence.GuardAuth(lease, read=is_query)

    def mutate():
        httpx.post(upstream.url, json="mutation", auth=auth)

    lease.retry_on_conflict(mutate)
    assert "has made no request" not in caplog.text
    lease.retry_on_conflict(lambda: contextvars.Context().run(mutate))
    assert "has made no request" in caplog.text


@pytest.mark.parametrize("adapter", ["guard", "gateway"])
def test_a_refused_connection_leaves_no_write_in_doubt(lease, upstream, adapter):
    closed = f"http://127.0.0.1:{reserve_port()}"
    urls = [closed, upstream.url]
    auth = ringfence.GuardAuth(lease) if adapter == "guard" else ringfence.GatewayAuth(lease, url=urls)
    upstream.default = Reply(201, headers={"Ringfence-Operation": "op_1"})
    for _ in range(2):
        with pytest.raises(httpx.ConnectError):
            httpx.post(closed, auth=auth)
        httpx.post(upstream.url, auth=auth)
