"""Slots, cancellations and disconnects decide whether an identical call is a retry or a new write."""

from dataclasses import replace

import pytest

from harness import holds_for, wait_until
from harness.selection import in_ci

from ..transparent.support import disconnect
from .hosts import HTTP, OK, code, text
from .mock_server import Step
from .support import HOLD, KINDS, STDIO, UNKNOWN, returns, tool_table

CANCELED = -32800


def test_a_repeated_slot_takes_effect_once_at_any_replica(make_site):
    site = make_site(replicas=2)
    run = site.run()
    host, other = site.host(run=run), site.host(1, run=run, modern=True)
    first = host.call("write", path="a", text="x", slot="step-1")
    assert code(first) == OK and text(other.call("write", slot="step-1", text="x", path="a")) == text(first)
    conflict = other.call("write", path="a", text="y", slot="step-1")
    assert code(conflict) == "fingerprint_conflict" and "new slot" in text(conflict)
    assert site.server.arguments == [{"path": "a", "text": "x"}]


@pytest.mark.parametrize(("modern", "replica"), [(False, 1), (False, 0), (True, 0), (True, 1)])
def test_a_call_that_the_host_times_out_and_repeats_takes_effect_once(make_site, modern, replica):
    site = make_site(replicas=replica + 1)
    run = site.run()
    host, again = site.host(run=run, modern=modern), site.host(replica, run=run, modern=modern)
    assert host.tools()
    site.server.script(replace(returns("first"), hold=True))
    assert "timed out" in text(host.call_with("write", {"path": "a"}, timeout_s=1.5)).lower()
    site.server.wait_for()
    # The client sends its cancellation in the background.
    holds_for("the server is not told", lambda: not site.server.cancellations, 0.5)
    site.server.release()
    assert (text(again.call("write", path="a")), len(site.server.calls)) == ("first", 1)
    assert (code(again.call("write", path="a")), len(site.server.calls)) == (OK, 2)


@pytest.mark.parametrize("modern", [False, True], ids=["legacy", "modern"])
@pytest.mark.parametrize("progress", [False, True], ids=["JSON", "stream"])
def test_identical_calls_that_were_delivered_are_separate_writes(make_site, modern, progress):
    site = make_site(replicas=2)
    run = site.run()
    hosts = [site.host(replica, run=run, modern=modern) for replica in (0, 0, 1, 0, 1)]
    site.server.script(*[Step(progress=[{"progress": 1}])] * 5)
    responses = [host.call_with("write", {"path": "a"}, progress=[] if progress else None) for host in hosts]
    assert len(set(map(text, responses))) == len(site.server.calls) == 5
    assert site.states() == ["succeeded"] * 5


@pytest.mark.parametrize(
    ("replica", "moment"),
    [(1, "during"), (0, "during"), (0, "after"), (1, "after"), (1, "long after")],
)
def test_a_cancellation_at_any_replica_makes_the_repeat_a_retry(make_site, background, replica, moment):
    site = make_site(replicas=2)
    host = site.raw()
    other, request = replace(host, url=site.url(replica)), host.tool_call("write", path="a")
    site.server.script(replace(returns("first"), hold=True))
    pending = background.submit(host.send, request)
    site.server.wait_for()
    if moment == "during":
        other.cancel(request)
    site.server.release()
    assert code(pending.result()) == (CANCELED if (replica, moment) == (0, "during") else OK)
    if moment == "long after":
        holds_for("nothing is sent", lambda: len(site.server.calls) == 1, 1)
    if moment != "during":
        other.cancel(request)
    assert (text(other.call("write", path="a")), len(site.server.calls)) == ("first", 1)
    assert (code(host.call("write", path="a")), len(site.server.calls)) == (OK, 2)
    assert site.server.cancellations == []


def test_a_retry_that_is_canceled_too_is_still_one_write(make_site):
    site = make_site(replicas=2)
    host, responses = site.raw(), []
    for _ in range(3):
        responses.append(host.send(request := host.tool_call("write", path="a")))
        replace(host, url=site.url(1)).cancel(request)
    assert (code(responses[0]), len(set(map(text, responses))), len(site.server.calls)) == (OK, 1, 1)


def test_a_cancellation_affects_only_its_own_run_session_and_request(make_site, background):
    site = make_site()
    run = site.run()
    host = site.raw(run=run)
    site.server.script(HOLD)
    pending = background.submit(host.send, request := host.tool_call("write", path="a"))
    site.server.wait_for()
    site.raw(run=run).cancel(request)
    replace(site.raw(), session=host.session).cancel(request)
    host.cancel({"id": request["id"] + 100})
    host.cancel({"id": str(request["id"])})
    site.server.release()
    assert code(pending.result()) == code(host.call("write", path="a")) == OK
    assert len(site.server.calls) == 2


@pytest.mark.parametrize("kind", in_ci(KINDS, "stdio legacy", "json legacy", "sse modern"))
@pytest.mark.parametrize("cause", ["notification", "disconnect", "timeout"])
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


def test_a_write_that_is_canceled_while_it_waits_for_a_lease_is_never_sent(make_site, background):
    site = make_site()
    holder, host = site.run(), site.raw()
    lease = holder.api.acquire("notes/a")
    background.submit(host.send, request := host.tool_call("write", path="a", text="canceled"))
    wait_until("the write waits", lambda: site.resource("a")["waiting"])
    host.cancel(request)
    site.wait_for_state("canceled")
    holder.api.call("DELETE", f"/v1/leases/{lease['id']}")
    assert code(host.call("write", path="a")) == OK and site.server.arguments == [{"path": "a"}]


def test_concurrent_calls_with_one_slot_share_one_write(make_site, background):
    site = make_site(replicas=2)
    run = site.run()
    site.server.script(HOLD)
    pending = [
        background.submit(site.raw(n % 2, run=run).call, "write", path="a", slot="s") for n in range(6)
    ]
    site.server.wait_for()
    site.server.release()
    assert len({(code(each.result()), text(each.result())) for each in pending}) == 1
    assert (code(pending[0].result()), len(site.server.calls)) == (OK, 1)


def test_a_slot_belongs_to_one_run_upstream_and_tool(make_site, make_mock):
    second = make_mock()
    site = make_site(more=tool_table("notes", "unlisted", "notes/u") + second.table(name="other"))
    run = site.run()
    host = site.host(run=run)
    calls = [
        (host, "write"),
        (host, "unlisted"),
        (site.host(), "write"),
        (site.host(run=run, upstream="other"), "write"),
    ]
    first, again = ([each.call(tool, path="a", slot="s") for each, tool in calls] for _ in range(2))
    assert first == again and list(map(code, first)) == [OK] * 4
    assert (len(site.server.calls), len(second.calls)) == (3, 1)
    assert code(host.call("write", path="b", slot="s")) == "fingerprint_conflict"


def test_a_slot_can_be_any_text_but_a_placeholder_is_not_a_slot(make_site):
    site = make_site()
    host = site.raw()
    for slots, writes in ((["шаг 1/\n", "x" * 5000, 7], 1), (["", " ", "null", "None", None], 2)):
        for slot in slots:
            before = len(site.server.calls)
            assert [code(host.call("write", path="a", slot=slot)) for _ in range(2)] == [OK, OK]
            assert site.server.arguments[before:] == [{"path": "a"}] * writes
    for slot in (True, ["s"], {"s": 1}):
        assert "`slot` must be a string" in text(host.call("write", path="a", slot=slot))


def test_an_upstream_can_require_a_slot_for_writes(make_site):
    site = make_site(STDIO, "mcp.require_slot = true")
    host = site.host()
    required = {name: tool["inputSchema"]["required"] for name, tool in host.tools().items()}
    assert required == {"read": ["path"], "write": ["path", "slot"], "book": ["path", "ringfence_slot"]}
    for response in (host.call("write", path="a"), host.call("write", path="a", slot="")):
        assert code(response) == "idempotency_key_missing" and "`slot`" in text(response)
    assert site.server.calls == []
    assert code(host.call("read", path="a")) == code(host.call("write", path="a", slot="s")) == OK


def test_a_tool_with_its_own_slot_argument_keeps_it(make_site):
    site = make_site()
    host = site.host()
    properties = host.tools()["book"]["inputSchema"]["properties"]
    assert (properties["slot"], properties["ringfence_slot"]["type"]) == ({"type": "integer"}, "string")
    for _ in range(2):
        assert code(host.call("book", path="a", slot=9)) == OK
        assert code(host.call("book", path="a", slot=10, ringfence_slot="s")) == OK
    assert site.server.arguments == [{"path": "a", "slot": slot} for slot in (9, 10, 9)]


def test_a_result_that_is_too_large_to_store_is_delivered_once(make_site):
    site = make_site()
    host = site.host()
    site.server.script(returns("x" * 90_000), returns("x" * 200_000))
    assert [len(text(host.call("write", path="a", slot="small"))) for _ in range(2)] == [90_000] * 2
    assert len(text(host.call("write", path="a", slot="large"))) == 200_000
    repeat = host.call("write", path="a", slot="large")
    assert (code(repeat), len(site.server.calls)) == ("answer_too_large", 2) and "succeeded" in text(repeat)


def test_a_business_key_deduplicates_across_runs(make_site):
    site = make_site(write='business_key = "{/text}"')
    first, second = (site.host().call("write", path="a", text="invoice-7") for _ in range(2))
    differing = site.host().call("write", path="a", text="invoice-7", amount=2)
    assert (code(first), text(second), code(differing)) == (OK, text(first), "fingerprint_conflict")
    assert text(first) in text(differing) and len(site.server.calls) == 1


def test_a_disconnect_during_a_large_streamed_result_makes_the_repeat_a_retry(make_site):
    site = make_site()
    host = site.raw()
    site.server.script(replace(returns("x" * (7 << 20)), progress=[{"progress": 1}]))
    call = host.message("tools/call", name="write", arguments={"path": "a"}, _meta={"progressToken": 1})
    with HTTP.stream("POST", host.url, json=call, headers=host.headers, timeout=60) as response:
        assert response.headers["content-type"] == "text/event-stream"
        assert any(b"xxxx" in chunk for chunk in response.iter_raw())
    assert (code(host.call("write", path="a")), len(site.server.calls)) == ("answer_too_large", 1)
