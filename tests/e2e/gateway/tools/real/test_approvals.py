"""A call to server-filesystem that needs an approval."""

import json

import pytest

from harness import wait_until

from ...presets.github_stripe_support import approve, deny, operations
from ..hosts import until_settled
from .hosts import CLIENTS, TIMEOUT_CODES, TRANSPORTS, CallError, rejection, text
from .servers import filesystem, with_settings

pytestmark = pytest.mark.matrix


@pytest.fixture
def config(draft, notes):
    return with_settings(draft("notes", filesystem(notes)), "notes", 'approval = "writes"')


@pytest.fixture
def plan(notes):
    return notes / "plan.txt"


@pytest.fixture
def edit(plan):
    """The arguments of an `edit_file` that adds a line each time it runs."""
    return {"path": str(plan), "edits": [{"oldText": "first", "newText": "first\nsecond"}]}


def pending(tenant):
    [approval] = wait_until("a call waits", lambda: tenant.approver.items("/v1/approvals", state="pending"))
    return approval


@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("client", CLIENTS)
def test_a_call_is_held_with_progress_until_it_is_approved(
    make_gateway, config, agent, tenant, plan, edit, background, client, transport
):
    host, progress = agent(make_gateway(config), "notes", client, transport), []
    description = host.tools()["edit_file"]["description"]
    call = background.submit(host.call, "edit_file", edit, progress=progress)
    approval = pending(tenant)
    view = approval["command"]["$request"]["view"]
    assert (view["tool"], view["description"]) == ("edit_file", description)
    assert str(plan) in json.dumps(view["fields"]) and "second" in json.dumps(view["fields"])
    wait_until("the host sees progress", lambda: len(progress) >= 2)
    assert progress[0][0] < progress[1][0]
    assert host.succeed("read_text_file", path=str(plan)) == "first\n" and not call.done()
    approve(tenant, approval)
    assert "+second" in call.result()["structuredContent"]["content"]
    assert plan.read_text() == "first\nsecond\n"


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_a_denied_call_returns_the_reason(
    make_gateway, config, agent, tenant, plan, edit, background, transport
):
    host = agent(make_gateway(config), "notes", "typescript2-new", transport)
    call = background.submit(host.call, "edit_file", edit)
    deny(tenant, pending(tenant), "not during the freeze")
    assert rejection(call.result()) == "approval_denied" and "not during the freeze" in text(call.result())
    assert plan.read_text() == "first\n"


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_a_late_approval_applies_when_the_model_calls_again(
    make_gateway, config, agent, tenant, plan, edit, transport
):
    gateway = make_gateway(with_settings(config, "notes", "mcp.reply_ms = 2000"))
    host = agent(gateway, "notes", "python-new", transport)
    host.tools()
    for _ in range(2):
        waiting = until_settled(lambda: host.call("edit_file", edit))
        assert rejection(waiting) == "approval_pending" and "again with the same arguments" in text(waiting)
    approve(tenant, pending(tenant))
    assert not until_settled(lambda: host.call("edit_file", edit)).get("isError")
    assert plan.read_text() == "first\nsecond\n"
    assert operations(tenant) == [("notes/all", "edit_file", "succeeded")]


@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("client", ["python-old", "typescript2-new"])
def test_a_host_that_times_out_on_a_held_call_needs_one_approval(
    make_gateway, config, agent, tenant, plan, edit, client, transport
):
    host = agent(make_gateway(config), "notes", client, transport)
    host.tools()
    for _ in range(2):
        with pytest.raises(CallError) as error:
            host.call("edit_file", edit, timeout_s=1.5)
        assert error.value.code in TIMEOUT_CODES
    approve(tenant, pending(tenant))
    host.succeed("edit_file", **edit)
    assert plan.read_text() == "first\nsecond\n"
    assert operations(tenant) == [("notes/all", "edit_file", "succeeded")]
