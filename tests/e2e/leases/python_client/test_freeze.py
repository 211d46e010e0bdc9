"""A holder's own work, which no guard sees, stops during a freeze."""

import asyncio

import pytest
import ringfence

from harness import wait_until

from .support import SCOPE


@pytest.fixture
def set_freeze(tenant):
    def set_freeze(frozen):
        tenant.admin.call("POST", "/v1/freeze", {"frozen": frozen, "reason": "drill", "scopes": [SCOPE]})

    yield set_freeze
    set_freeze(False)


def freeze_of(lease):
    try:
        lease.check()
    except ringfence.Frozen as error:
        return error.reason
    return None


def wait_for_waiters(caplog, count):
    wait_until("the calls wait", lambda: caplog.text.count("agents are frozen (drill)") == count)


@pytest.mark.matrix_except("True")
@pytest.mark.parametrize("grant", [True, False])
def test_check_raises_until_the_freeze_has_ended(run, set_freeze, pool, caplog, grant):
    with run.lease(SCOPE, ttl=3, grant=grant) as lease, run.lease("other/scope", ttl=3) as other:
        set_freeze(True)
        assert wait_until("a renewal shows the freeze", lambda: freeze_of(lease)) == "drill"
        other.check()
        waiting = pool.submit(lease.wait_while_frozen)
        wait_for_waiters(caplog, 1)
        assert not waiting.done()

        set_freeze(False)
        waiting.result(10)
        lease.check()


def test_a_new_lease_job_or_step_starts_after_the_freeze(client, run, set_freeze, pool, caplog):
    started = []

    def hold(holding):
        with holding:
            started.append("block")

    with client.take(client.assign_job("early", f"{SCOPE}/early"), ttl=3) as job:
        set_freeze(True)
        wait_until("a renewal shows the freeze", lambda: freeze_of(job))
        calls = [
            pool.submit(job.step, "draft", lambda: started.append("step"), rerunnable=True),
            pool.submit(hold, run.lease(SCOPE, grant=False)),
            pool.submit(hold, client.take(client.assign_job("late", f"{SCOPE}/late"))),
        ]
        wait_for_waiters(caplog, len(calls))
        assert not started

        set_freeze(False)
        for call in calls:
            call.result(10)
    assert sorted(started) == ["block", "block", "step"]


@pytest.mark.matrix
def test_a_run_that_waits_in_once_outlasts_its_lifetime(client, tenant, set_freeze, pool):
    set_freeze(True)
    with client.run("waits", lifetime=3) as run:
        result = pool.submit(run.once(SCOPE, "edit", slot="frozen")(lambda: "done"))
        later = tenant.orchestrator.call(
            "POST", "/v1/runs", {"name": "idle", "lifetime_ms": 4000}, key="idle"
        )
        path = f"/v1/runs/{later['id']}"
        wait_until("a later run has expired", lambda: tenant.admin.call("GET", path)["state"] == "expired")
        assert not result.done(), result.result()

        set_freeze(False)
        assert result.result(10) == "done"


@pytest.mark.anyio
async def test_a_lease_whose_wait_is_cancelled_is_released(cluster, tenant, set_freeze, caplog):
    set_freeze(True)
    async with (
        ringfence.AsyncClient(cluster.urls, tenant.orchestrator.token) as client,
        client.run("test") as run,
    ):
        waiting = asyncio.create_task(run.lease(SCOPE).acquire())
        await asyncio.to_thread(wait_for_waiters, caplog, 1)
        waiting.cancel()
        await asyncio.wait([waiting])
        assert tenant.admin.items("/v1/leases", state="held") == []
