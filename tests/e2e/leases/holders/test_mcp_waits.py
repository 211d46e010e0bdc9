"""An `acquire_lease` call that has ended never takes a lease later."""

import pytest

from harness import wait_until

SCOPE = "docs/guide"
WRITE_SET = [{"scope": SCOPE, "mode": "exclusive"}]
MAX_API_WAIT_MS = 300_000


@pytest.fixture
def release_blocker(tenant):
    holder = tenant.new_run()
    lease = holder.acquire(SCOPE)
    return lambda: holder.call("DELETE", f"/v1/leases/{lease['id']}")


def join_queue(mcp, tenant):
    call = mcp.begin("acquire_lease", write_set=WRITE_SET, wait_ms=MAX_API_WAIT_MS)
    wait_until("the request is queued", lambda: tenant.leases("waiting"))
    return call


def cancel(mcp, tenant, call):
    mcp.cancel(call)
    # Shorter than the cap on waits, which would also empty the queue.
    wait_until("the queue is empty", lambda: not tenant.leases("waiting"), timeout_s=30)


def test_a_cancelled_call_leaves_the_queue(mcp, tenant, release_blocker):
    cancel(mcp, tenant, join_queue(mcp, tenant))
    release_blocker()
    mcp.call("list_mine")
    assert tenant.leases() == []


def test_closing_standard_input_cancels_a_queued_call(mcp, tenant, release_blocker):
    join_queue(mcp, tenant)
    [waiter] = tenant.leases("waiting")
    assert mcp.disconnect() == 0
    release_blocker()
    assert tenant.leases() == tenant.leases("waiting") == []
    # A wait that the cluster ends after a lost connection has another reason.
    ended = tenant.admin.call("GET", f"/v1/leases/{waiter['id']}")
    assert (ended["reason"], ended["fence"]) == ("released", None)


def test_a_cancelled_call_can_be_repeated(mcp, tenant, release_blocker):
    cancel(mcp, tenant, join_queue(mcp, tenant))
    call = join_queue(mcp, tenant)
    release_blocker()
    assert mcp.result(call)["lease"]["state"] == "held"


@pytest.mark.parametrize("wait_ms", [500, pytest.param(MAX_API_WAIT_MS, marks=pytest.mark.long, id="capped")])
def test_a_timed_out_call_leaves_the_queue(wait_ms, mcp, tenant, release_blocker):
    assert "lease" not in mcp.call("acquire_lease", write_set=WRITE_SET, wait_ms=wait_ms)
    release_blocker()
    mcp.call("list_mine")
    assert tenant.leases() == tenant.leases("waiting") == []
    assert mcp.call("acquire_lease", write_set=WRITE_SET)["lease"]["state"] == "held"


def test_a_waiting_call_reports_progress(mcp, tenant, release_blocker):
    call = join_queue(mcp, tenant)
    first, *_ = wait_until("a notification arrives", lambda: mcp.notifications)
    assert (first["method"], first["params"]["progressToken"]) == ("notifications/progress", "acquire_lease")
    release_blocker()
    assert mcp.result(call)["lease"]["state"] == "held"
