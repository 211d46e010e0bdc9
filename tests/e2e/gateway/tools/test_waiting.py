"""Calls that wait for an approver, a lease or the server: their progress, and the result at `reply_ms`."""

import time
from itertools import pairwise

import pytest

from harness import wait_until
from harness.selection import in_ci

from .hosts import OK, code, messages, text
from .mock_server import Step
from .support import HOLD, KINDS, returns

APPROVAL = 'approval = "writes"'
REPLY = "mcp.reply_ms = 3000"
SLOTS = pytest.mark.parametrize("slot", [{}, {"slot": "s"}], ids=["no slot", "slot"])


def increases(progress):
    return all(earlier[0] < later[0] for earlier, later in pairwise(progress))


def call_until_reply(host, arguments, stage):
    """Return the result of a write that has reported progress until shortly before `reply_ms`."""
    progress, started = [], time.monotonic()
    response = host.call_with("write", arguments, progress=progress)
    # The upper limit allows for a busy machine, and is far below the default of `reply_ms`.
    assert 1.9 < time.monotonic() - started < 10
    assert progress and increases(progress) and any(stage in each[2] for each in progress), progress
    assert "same arguments" in text(response)
    return response


def test_an_approver_sees_the_tool_its_description_and_its_arguments(make_site, background, cluster):
    site = make_site(options=APPROVAL, write='hide = ["/pin"]')
    arguments = (
        '{"path":"a","slot":"s","n":123456789012345678901234567890,"to":{"iban":"DE02"},"pin":"pin-4711"}'
    )
    pending = background.submit(site.raw().call_raw, "write", arguments)
    operation = site.wait_for_state("awaiting_approval")
    view = operation["command"]["$request"]["view"]
    assert (view["tool"], view["description"]) == ("write", "The tool write.")
    fields = [["/path", '"a"'], ["/n", "123456789012345678901234567890"], ["/to/iban", '"DE02"']]
    assert view["fields"][:3] == fields and "pin-4711" not in str(operation)
    shown = cluster.cli("op", "show", operation["id"], token=site.tenant.approver.token).stdout
    assert all(part in shown for part in ("The tool write.", "/to/iban", "123456789012345678901234567890"))
    assert site.server.calls == [] and not pending.done()
    site.tenant.approve(operation)
    assert code(pending.result().json()) == OK and site.server.arguments[0]["pin"] == "pin-4711"


@SLOTS
@pytest.mark.parametrize("modern", in_ci([False, True], True), ids=["legacy", "modern"])
def test_a_call_that_awaits_approval_returns_in_time_and_runs_once_when_repeated(make_site, modern, slot):
    site = make_site(options=f"{APPROVAL}\n{REPLY}", replicas=2)
    run, arguments = site.run(), {"path": "a", **slot}
    host, other = (site.host(replica, run=run, modern=modern) for replica in (0, 1))
    assert code(host.call("read", path="a")) == OK
    responses = [call_until_reply(each, arguments, "approval") for each in (host, other)]
    [operation] = site.operations()
    meta = {"ringfence/error": "approval_pending", "ringfence/operation": operation["id"]}
    assert [response["result"]["_meta"] for response in responses] == [meta, meta]
    site.tenant.approve(operation)
    assert (code(other.call("write", **arguments)), len(site.server.calls)) == (OK, 2)
    assert site.states() == ["succeeded"]


@SLOTS
@pytest.mark.parametrize("is_waiting", [True, False], ids=["while waiting", "between calls"])
def test_a_denial_reaches_the_model_with_its_reason(make_site, background, is_waiting, slot):
    site = make_site(options=APPROVAL if is_waiting else f"{APPROVAL}\nmcp.reply_ms = 2000")
    host = site.host()
    pending = background.submit(host.call, "write", path="a", **slot)
    approval = site.wait_for_state("awaiting_approval")["approval"]
    assert is_waiting or code(pending.result()) == "approval_pending"
    site.tenant.approver.call("POST", f"/v1/approvals/{approval}/deny", {"reason": "wrong folder"})
    response = pending.result(10) if is_waiting else host.call("write", path="a", **slot)
    assert code(response) == "approval_denied" and site.server.calls == []
    assert "wrong folder" in text(response) and "Do not repeat" in text(response)


def test_an_approved_write_is_rejected_if_its_read_became_stale_meanwhile(make_site, background):
    site = make_site()
    site.tenant.set_rules({"scope": "notes/**", "actions": ["write"], "approval": "per_operation"})
    host = site.host()
    host.call("read", path="a")
    pending = background.submit(host.call, "write", path="a")
    operation = site.wait_for_state("awaiting_approval")
    assert code(site.host().call("book", path="a")) == OK
    site.tenant.approve(operation)
    assert (code(pending.result()), len(site.server.calls)) == ("stale_version", 2)


def test_a_call_behind_another_runs_lease_names_the_holder(make_site):
    site = make_site(options=REPLY)
    holder, host = site.run(name="migration"), site.host()
    lease = holder.api.acquire("notes/a", purpose="moving notes")
    response = call_until_reply(host, {"path": "a"}, "lease")
    assert code(response) == "write_set_conflict" and "did not run" in text(response)
    assert all(part in text(response) for part in (holder.id, "migration", "moving notes"))
    assert (site.server.calls, site.resource("a")["waiting"]) == ([], [])
    holder.api.call("DELETE", f"/v1/leases/{lease['id']}")
    assert (code(host.call("write", path="a")), len(site.server.calls)) == (OK, 1)


def test_a_waiting_call_runs_as_soon_as_the_lease_is_released(make_site, background):
    site = make_site()
    holder = site.run()
    lease = holder.api.acquire("notes/a")
    pending = background.submit(site.host().call, "write", path="a")
    wait_until("the write waits", lambda: site.resource("a")["waiting"])
    assert site.server.calls == []
    holder.api.call("DELETE", f"/v1/leases/{lease['id']}")
    assert code(pending.result(10)) == OK


@SLOTS
def test_a_slow_write_returns_in_time_and_its_repeat_gets_the_result(make_site, slot):
    site = make_site(options=REPLY, replicas=2)
    run, arguments = site.run(), {"path": "a", **slot}
    host, other = site.host(run=run), site.host(1, run=run)
    site.server.script(Step(hold=True, result=returns("slow").result))
    for each in (host, other):
        assert code(call_until_reply(each, arguments, "server")) == "operation_in_progress"
    site.server.release()
    site.wait_for_state("succeeded")
    assert text(other.call("write", **arguments)) == "slow"
    assert (len(site.server.calls), site.server.cancellations) == (1, [])


def test_a_read_may_take_longer_than_the_reply_limit(make_site, background):
    site = make_site(options="mcp.reply_ms = 2000")
    site.server.script(HOLD)
    progress = []
    pending = background.submit(site.host().call_with, "read", {"path": "a"}, progress=progress)
    wait_until("three seconds have passed", lambda: len(progress) >= 3, 10)
    site.server.release()
    assert code(pending.result()) == OK and increases(progress)


@pytest.mark.parametrize("kind", [kind for kind in KINDS if "json" not in kind])
def test_the_progress_of_the_server_is_forwarded_and_always_increases(make_site, kind):
    site = make_site(kind)
    host = site.raw()
    reported = [{"progress": value, "total": 9, "message": f"at {value}"} for value in (1, 5, 5, 2, 9)]
    site.server.script(*[Step(progress=reported)] * 3)
    for name, token in (("write", "text"), ("read", 0)):
        call = host.message("tools/call", name=name, arguments={"path": "a"}, _meta={"progressToken": token})
        *notifications, response = messages(host.post(call))
        progress = [each["params"] for each in notifications if "total" in each["params"]]
        assert [each["message"] for each in progress] == [each["message"] for each in reported]
        assert progress[-1] == reported[-1] | {"progressToken": token} and code(response) == OK
        assert increases([[each["params"]["progress"]] for each in notifications])
    assert len(messages(host.post(host.tool_call("write", path="a")))) == 1
