"""The outcome of a write for each kind of response, and the writes that follow an unknown one."""

import json

import pytest

from harness.selection import in_ci

from .hosts import OK, TOOL_ERROR, code, text
from .mock_server import Step
from .support import HOLD, KINDS, STDIO, UNKNOWN, raises, returns

NOT_RUN = [-32700, -32600, -32601, -32602, -32020, -32021, -32022]
MAY_HAVE_RUN = [-32603, -32000, -32002, -32019, -32023, -32042, 0, 500]


def check_write(site, host, step, expected, state):
    """Script a write to a new resource, and check that its repeat is not sent."""
    count = len(site.server.calls)
    site.server.script(step)
    first, second = (host.call("write", path=f"p{count}", slot=f"s{count}") for _ in range(2))
    assert (code(first), code(second), site.states()[-1]) == (expected, expected, state), (step, first)
    assert len(site.server.calls) == count + 1, step
    if state == "unknown":
        operation = site.operations()[-1]["id"]
        assert first["result"]["_meta"]["ringfence/operation"] == operation
        assert "may have taken effect" in text(first) and f"op resolve {operation}" in text(first)
    else:
        assert text(first) == text(second)
    return first


@pytest.mark.parametrize("kind", KINDS)
def test_only_a_result_or_a_rejection_settles_a_write(make_site, kind):
    site = make_site(kind)
    host = site.host()
    assert text(check_write(site, host, returns("saved"), OK, "succeeded")) == "saved"
    assert text(check_write(site, host, returns("full", isError=True), TOOL_ERROR, "failed")) == "full"
    assert text(check_write(site, host, raises(-32602, "bad path"), -32602, "failed")) == "bad path"
    assert "crashed" in text(check_write(site, host, raises(-32603, "crashed"), UNKNOWN, "unknown"))


@pytest.mark.parametrize("kind", in_ci([STDIO, "sse modern"], STDIO))
def test_a_protocol_error_fails_a_write_only_if_it_proves_that_the_tool_did_not_run(make_site, kind):
    site = make_site(kind)
    host = site.raw()
    for number in NOT_RUN:
        error = {"code": number, "message": "no", "data": {"why": [1]}}
        assert check_write(site, host, Step(error=json.dumps(error)), number, "failed")["error"] == error
    for number in MAY_HAVE_RUN:
        assert str(number) in text(check_write(site, host, raises(number), UNKNOWN, "unknown"))


def test_a_tool_can_declare_its_errors_unknown(make_site):
    site = make_site(write='on_error = "unknown"')
    host = site.host()
    assert "half done" in text(
        check_write(site, host, returns("half done", isError=True), UNKNOWN, "unknown")
    )
    check_write(site, host, returns("saved", isError=False), OK, "succeeded")
    check_write(site, host, raises(-32602), -32602, "failed")


def test_an_incomplete_or_invalid_result_is_unknown(make_site):
    site = make_site("stdio modern")
    host = site.raw(modern=True)
    for result in ('{"resultType":"input_required","requestState":"s"}', '{"resultType":"task"}', "7", "[]"):
        check_write(site, host, Step(result=result), UNKNOWN, "unknown")
        site.server.script(Step(result=result))
        assert "does not support" in text(host.call("read", path="a"))
    check_write(site, host, Step(error='"no code"'), UNKNOWN, "unknown")


@pytest.mark.parametrize("kind", in_ci(KINDS, "stdio legacy", "json legacy", "sse modern"))
def test_a_write_that_times_out_is_unknown_and_its_late_result_reaches_no_other_call(make_site, kind):
    site = make_site(kind, write="timeout_ms = 1000")
    host = site.raw()
    late = Step(hold=True, result=returns("late").result)
    assert "time" in text(check_write(site, host, late, UNKNOWN, "unknown")).split("Cause:")[1]
    site.server.release()
    assert text(host.call("read", path="a")).startswith("done")
    assert site.states() == ["unknown"]


@pytest.mark.parametrize("kind", ["json legacy", "json modern", "sse legacy", "sse modern"])
def test_a_broken_response_is_unknown(make_site, kind):
    site = make_site(kind)
    host = site.raw()
    for fault in ("drop", "garble", "break", "end")[: 4 if "sse" in kind else 2]:
        assert "Cause: " in text(check_write(site, host, Step(fault=fault), UNKNOWN, "unknown"))
    assert site.server.events("GET") == []
    check_write(site, host, Step(), OK, "succeeded")


@pytest.mark.parametrize("fault", ["resume", "break and resume"])
def test_a_stream_with_an_event_id_is_resumed_instead_of_sent_again(make_site, fault):
    site = make_site("sse legacy")
    step = Step(fault=fault, result=returns("resumed").result)
    assert text(check_write(site, site.host(), step, OK, "succeeded")) == "resumed"
    [resumption], [call] = site.server.events("GET"), site.server.calls
    assert resumption["headers"]["mcp-session-id"] == call["headers"]["mcp-session-id"]


def test_a_stream_that_cannot_be_resumed_is_unknown(make_site):
    class Forgetful(dict):
        def get(self, _):
            return None

    site = make_site("sse legacy")
    site.server.http.resumable = Forgetful()
    check_write(site, site.raw(), Step(fault="resume"), UNKNOWN, "unknown")
    assert len(site.server.events("GET")) == 1


@pytest.mark.parametrize("kind", [STDIO, "json legacy", "sse modern"])
def test_a_response_over_the_limit_is_unknown(make_site, kind):
    site = make_site(kind, top="limits.response_bytes = 100000")
    host = site.raw()
    response = check_write(site, host, returns("x" * 200_000), UNKNOWN, "unknown")
    assert "limits.response_bytes" in text(response)
    check_write(site, host, Step(), OK, "succeeded")


def test_an_http_status_without_a_message_follows_the_usual_table(make_site):
    site = make_site("json modern")
    host = site.raw()
    for status in (500, 502, 503, 504, 202, 307):
        check_write(site, host, Step(status=status), UNKNOWN, "unknown")
    check_write(site, host, raises(-32020, status=400), -32020, "failed")
    check_write(site, host, raises(-32602, status=500), UNKNOWN, "unknown")
    for status in (400, 403, 404, 413):
        site.server.script(Step(status=status, body="scripted refusal"))
        response = host.call("write", path="a", slot=f"status-{status}")
        assert site.states()[-1] == "failed"
        assert all(part in text(response) for part in ("did not run", str(status), "scripted refusal"))


@pytest.mark.parametrize("status", [401, 425, 429])
def test_a_write_that_the_server_did_not_accept_can_be_sent_again(make_site, status):
    site = make_site("json modern")
    host = site.host()
    site.server.script(Step(status=status))
    first = host.call("write", path="a", slot="s")
    assert code(first) == "busy" and str(status) in text(first) and "same arguments" in text(first)
    assert (code(host.call("write", path="a", slot="s")), len(site.server.calls)) == (OK, 2)


def test_an_unknown_write_blocks_its_resource_until_it_is_resolved(make_site):
    site = make_site()
    host, other = site.host(), site.host()
    site.server.script(raises(-32603))
    assert [code(host.call("write", path="a")) for _ in range(2)] == [UNKNOWN, UNKNOWN]
    blocked = other.call("write", path="a")
    assert code(blocked) == UNKNOWN and "This call did not run" in text(blocked)
    assert len(site.server.calls) == 1
    assert code(other.call("read", path="a")) == code(other.call("write", path="b")) == OK
    site.resolve("failed")
    assert code(other.call("read", path="a")) == code(other.call("write", path="a")) == OK


@pytest.mark.parametrize(("state", "advice"), [("succeeded", "Do not repeat it"), ("failed", "new slot")])
def test_a_repeat_reports_the_resolution_of_its_write(make_site, state, advice):
    site = make_site()
    host = site.host()
    site.server.script(raises(-32603))
    host.call("write", path="a", slot="s")
    site.resolve(state)
    assert advice in text(host.call("write", path="a", slot="s"))
    assert len(site.server.calls) == 1


@pytest.mark.parametrize("level", ["options", "write"])
def test_a_write_waits_until_an_unknown_one_has_settled(make_site, level):
    site = make_site(**{level: "settle_ms = 700"})
    host, other = site.host(), site.host()
    site.server.script(Step(fault="exit"))
    assert (code(host.call("write", path="a")), code(other.call("write", path="a"))) == (UNKNOWN, OK)
    first, second = site.server.calls
    assert second["time"] - first["time"] >= 0.7 and site.states() == ["unknown", "succeeded"]


@pytest.mark.parametrize(("kind", "fault"), [(STDIO, "exit"), ("sse modern", "break")])
def test_a_repeatable_write_is_sent_again_and_holds_back_a_different_one(make_site, kind, fault):
    site = make_site(kind, write="repeatable = true\nsettle_ms = 1000")
    host, other = site.host(), site.host()
    site.server.script(Step(fault=fault))
    assert code(host.call("write", path="a", text="1")) == code(other.call("write", path="a", text="2")) == OK
    assert [arguments["text"] for arguments in site.server.arguments] == ["1", "1", "2"]
    first, _, last = site.server.calls
    assert last["time"] - first["time"] >= 1 and site.states() == ["succeeded"] * 2


def test_a_write_whose_gateway_dies_is_not_sent_by_another_replica(make_site, background):
    site = make_site("sse modern", write="timeout_ms = 1000", replicas=2)
    run = site.run()
    site.server.script(HOLD)
    background.submit(site.raw(run=run).call, "write", path="a")
    site.server.wait_for()
    site.gateway.kill()
    assert code(site.raw(1, run=run).call("write", path="a")) == UNKNOWN
    assert (len(site.server.calls), site.states()) == (1, ["unknown"])
