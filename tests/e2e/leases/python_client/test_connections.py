"""The connections of both clients, against a mock node."""

import asyncio
import gzip
import inspect
import time
from contextlib import closing

import pytest
import ringfence
from ringfence._transport import session

from harness import reserve_port
from harness.gateway import DROP, Reply

LARGE = "a" * (1 << 20)


@pytest.fixture(params=[ringfence.Client, ringfence.AsyncClient])
def post(request):
    """Return a function that sends a write. An event loop runs only during its calls."""
    clients = {}

    def finish(result):
        return loop.run_until_complete(result) if inspect.isawaitable(result) else result

    def post(url, body=None, timeout=60):
        if (url, timeout) not in clients:
            clients[url, timeout] = request.param(url, "token", timeout=timeout)
        return finish(clients[url, timeout].request("POST", "/v1/items", body))

    with closing(asyncio.new_event_loop()) as loop:
        yield post
        for client in clients.values():
            finish(client.close())


def test_connection_is_reused_for_large_and_chunked_messages(post, upstream):
    upstream.script(Reply(200, LARGE), Reply(chunks=[b"[1,", b"2]"]), Reply(204))
    url = upstream.url.replace("127.0.0.1", "localhost") + "/prefix"
    assert [post(url, LARGE) for _ in range(3)] == [LARGE, [1, 2], None]
    assert {(each.connection, each.path, each.json()) for each in upstream.requests} == {
        (0, "/prefix/v1/items", LARGE)
    }


def test_only_a_write_that_was_sent_is_in_doubt(post, upstream):
    with pytest.raises(ringfence.Unavailable) as raised:
        post(f"http://127.0.0.1:{reserve_port()}", timeout=0.1)
    assert not raised.value.in_doubt

    # The rejection of the resend says nothing about the first request.
    rejected = Reply(400, {"status": 400, "error": "invalid_field", "category": "invalid"})
    for lost in (DROP, Reply(chunks=[b"{}"], truncated=True)):
        upstream.script(lost, rejected)
        with pytest.raises(ringfence.InvalidRequest) as error:
            post(upstream.url)
        assert error.value.in_doubt

    # A connection that the node has closed meanwhile is not used.
    upstream.disconnect()
    time.sleep(0.1)
    upstream.script(rejected)
    with pytest.raises(ringfence.InvalidRequest) as error:
        post(upstream.url)
    assert not error.value.in_doubt


@pytest.mark.matrix_except("Client-head", "AsyncClient-body")
@pytest.mark.parametrize("head", [b"X: ", b"Content-Length: 1000\r\n\r\n"], ids=["head", "body"])
def test_response_that_trickles_ends_with_the_timeout(post, upstream, head):
    def trickle():
        yield b"HTTP/1.1 200 OK\r\n" + head
        for _ in range(1000):
            time.sleep(0.01)
            yield b"1"
        ended.append(True)

    ended = []
    upstream.default = lambda _: Reply(raw=trickle())
    with pytest.raises(ringfence.OutcomeUnknown, match="timed out"):
        post(upstream.url, timeout=0.3)
    assert not ended


@pytest.mark.matrix_except("Client")
def test_steady_response_can_outlast_the_limit_for_a_silence(post, upstream, monkeypatch):
    monkeypatch.setattr(session, "SEND_TIMEOUT_S", 0.5)
    upstream.default = lambda _: Reply(chunks=(time.sleep(0.02) or b"1" for _ in range(40)))
    assert post(upstream.url) == int("1" * 40)


def test_proxy_is_asked_not_to_compress(post, upstream):
    compressed = Reply(200, gzip.compress(b"1"), {"Content-Encoding": "gzip"})
    upstream.default = lambda request: (
        Reply(200, 1) if request.headers.get("Accept-Encoding") == "identity" else compressed
    )
    assert post(upstream.url) == 1


def test_response_to_a_cancelled_call_is_not_that_of_the_next(upstream):
    async def main():
        async with ringfence.AsyncClient(upstream.url, "token", timeout=60) as client:
            late = upstream.hold(200, "late")
            first = asyncio.create_task(client.jwks())
            await asyncio.to_thread(upstream.wait_for, 1)
            first.cancel()
            await asyncio.wait([first])
            late.set()
            return await client.jwks()

    upstream.default = Reply(200, "own")
    assert asyncio.run(main()) == "own"


@pytest.mark.matrix
def test_time_in_which_the_loop_is_blocked_does_not_count_against_the_node(upstream):
    async def main():
        async with ringfence.AsyncClient(upstream.url, "token", timeout=3) as client:
            call = asyncio.create_task(client.jwks())
            await asyncio.sleep(0)
            time.sleep(3.3)
            return await call

    upstream.default = Reply(200, "served")
    assert asyncio.run(main()) == "served"
