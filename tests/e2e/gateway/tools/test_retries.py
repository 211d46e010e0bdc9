"""Cancellations that depend on the official client, on a child or on the state of a socket."""

from dataclasses import replace

import pytest

from harness import holds_for, wait_until
from harness.selection import first_in_ci

from ..transparent.support import disconnect
from .hosts import HTTP, OK, code, text
from .support import HOLD, STDIO, UNKNOWN, returns

CANCELED = -32800


@pytest.mark.parametrize(("modern", "replica"), first_in_ci((True, 0), (True, 1), (False, 0), (False, 1)))
def test_a_call_that_the_host_times_out_and_repeats_takes_effect_once(make_site, make_mock, modern, replica):
    mock = make_mock(STDIO)
    # A run's own child exists only at one replica.
    mock.is_shared = replica > 0
    site = make_site(mock, replicas=replica + 1)
    run = site.run()
    host, again = site.host(run=run, modern=modern), site.host(replica, run=run, modern=modern)
    assert host.tools()
    site.server.script(replace(returns("first"), hold=True))
    assert "timed out" in text(host.call_with("write", {"path": "a"}, timeout_s=1.5)).lower()
    site.server.wait_for()
    # The client sends its cancellation in the background.
    holds_for("the server is not told", lambda: not site.server.cancellations, 0.5)
    site.server.release()
    wait_until("the first call has ended", lambda: text(again.call("write", path="a")) == "first")
    assert len(site.server.calls) == 1
    assert (code(again.call("write", path="a")), len(site.server.calls)) == (OK, 2)


@pytest.mark.matrix
@pytest.mark.parametrize("kind", ["stdio legacy", "stdio modern", "json modern", "sse modern"])
@pytest.mark.parametrize("cause", ["timeout", "notification", "disconnect"])
def test_the_server_is_told_to_cancel_a_read_but_never_a_write(make_site, background, kind, cause):
    site = make_site(kind, "timeout_ms = 1000" if cause == "timeout" else "")
    host, server = site.raw(), site.server
    server.script(HOLD, HOLD)

    def give_up(tool, count):
        request = host.tool_call(tool, path="a")
        if cause == "timeout":
            assert code(host.send(request)) == (UNKNOWN if tool == "write" else "busy")
        elif cause == "disconnect":
            connection = host.begin(request)
            server.wait_for(count)
            disconnect(connection)
        else:
            pending = background.submit(host.send, request)
            server.wait_for(count)
            host.cancel(request)
            assert code(pending.result()) == CANCELED

    give_up("write", 1)
    holds_for("the write is not canceled", lambda: not server.cancellations, 0.5)
    give_up("read", 2)
    if server.http and "modern" in kind:
        server.wait_for(event="disconnect")
    else:
        params = server.wait_for(event="notifications/cancelled")["message"]["params"]
        assert params["requestId"] == server.calls[1]["message"]["id"]
    server.release()
    assert code(host.call("write", path="a")) == (UNKNOWN if cause == "timeout" else OK)
    assert len(server.calls) == 2


@pytest.mark.matrix
def test_a_disconnect_during_a_large_streamed_result_makes_the_repeat_a_retry(make_site):
    site = make_site()
    host = site.raw()
    site.server.script(replace(returns("x" * (7 << 20)), progress=[{"progress": 1}]))
    call = host.message("tools/call", name="write", arguments={"path": "a"}, _meta={"progressToken": 1})
    with HTTP.stream("POST", host.url, json=call, headers=host.headers, timeout=60) as response:
        assert response.headers["content-type"] == "text/event-stream"
        assert any(b"xxxx" in chunk for chunk in response.iter_raw())
    assert (code(host.call("write", path="a")), len(site.server.calls)) == ("answer_too_large", 1)
