"""The asyncio client under cancellation and a blocked event loop."""

import asyncio
import threading
import time

import anyio
import pytest
import ringfence

from harness import wait_until

from .support import SCOPE, three_nodes, waiter

pytestmark = pytest.mark.anyio


@pytest.fixture
async def aclient(client, tenant):
    async with ringfence.AsyncClient(client.urls, tenant.orchestrator.token, timeout=60) as aclient:
        yield aclient


@pytest.fixture
async def arun(aclient):
    async with aclient.run() as run:
        yield run


async def cancel(task):
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_blocked_loop_keeps_the_lease_and_sees_a_revoke(client, arun):
    lease = await arun.lease(SCOPE, ttl=6).acquire()
    lost = asyncio.create_task(lease.lost.wait())
    await asyncio.sleep(0)
    time.sleep(6.2)
    assert [each["id"] async for each in arun.leases(state="held")] == [lease.id]
    client.revoke_lease(lease.id, lease.fence, "test")
    wait_until("the loss is visible without the loop", lease.lost.is_set)
    assert await lost and lease.reason == "revoked"


@pytest.mark.matrix
async def test_lease_that_expires_before_a_blocked_waiter_sees_it_is_replaced(client, run, arun):
    with run.lease(SCOPE):
        task = asyncio.create_task(arun.lease(SCOPE, ttl=5, wait=60).acquire())
        queued = await asyncio.to_thread(waiter, client)
        await asyncio.sleep(0.2)
    wait_until("the lease has expired", lambda: client.get_lease(queued)["state"] == "ended")
    assert client.get_lease((await task).id)["state"] == "held"


@pytest.mark.matrix
@three_nodes
async def test_leader_killed_while_waiting(cluster, client, run, arun):
    with run.lease(SCOPE, ttl=60) as first:
        task = asyncio.create_task(arun.lease(SCOPE, wait=120).acquire())
        await asyncio.to_thread(waiter, client)
        cluster.leader().kill()
        await asyncio.to_thread(cluster.leader)
    assert (await task).fence > first.fence


async def test_cancel_leaves_the_queue(client, run, arun):
    with run.lease(SCOPE):
        task = asyncio.create_task(arun.lease(SCOPE, wait=60).acquire())
        queued = await asyncio.to_thread(waiter, client)
        await cancel(task)
        assert client.get_lease(queued)["reason"] == "released"


async def test_cancel_releases_a_grant_in_flight(client, run, relay):
    granted = threading.Event()
    relay.after = lambda request: (granted.set() or time.sleep(5)) if request.path == "/v1/leases" else None
    async with ringfence.AsyncClient(relay.url, run.token) as aclient, aclient.run() as arun:
        task = asyncio.create_task(arun.lease(SCOPE, ttl=600).acquire())
        assert await asyncio.to_thread(granted.wait, 60) and client.get_resource(SCOPE)["holders"]
        await cancel(task)
        assert client.get_resource(SCOPE)["holders"] == []


async def test_release_survives_repeated_cancellation(client, arun):
    with anyio.CancelScope() as scope:
        async with arun.lease(SCOPE, ttl=600) as lease:
            scope.cancel()
            await asyncio.sleep(60)
    wait_until("the lease is released", lambda: client.get_lease(lease.id).get("reason") == "released")


@pytest.mark.matrix
async def test_cancel_at_any_point_leaks_no_lease(client, arun):
    granted = []

    async def hold(scope):
        async with arun.lease(scope, ttl=600) as lease:
            granted.append(lease.id)
            await asyncio.sleep(600)

    # The number of steps until the grant depends on the load, so the sweep continues until one arrives.
    steps, deadline = 0, time.monotonic() + 60
    while steps < 40 or not granted:
        assert time.monotonic() < deadline, "no cancellation came after the grant"
        task = asyncio.create_task(hold(f"item/{steps}"))
        for _ in range(steps):
            await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task], timeout=20)
        assert task.cancelled(), steps
        steps += 1 if steps < 40 else steps // 4
    assert list(client.leases(state="held")) == []
    assert set(granted) <= {lease["id"] for lease in client.leases(state="ended")}


async def test_canceled_stream_read_loses_no_event(aclient, arun):
    async with aclient.watch(SCOPE) as events:
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(anext(events), 0.05)
        async with arun.lease(SCOPE) as lease:
            assert (await anext(events))["lease"] == lease.id
            asyncio.get_running_loop().call_later(0.05, events.close)
            assert [event async for event in events] == []


async def test_once_replays_and_is_unknown_after_a_cancel(aclient, tmp_path):
    calls = asyncio.Queue()

    @aclient.once(SCOPE, "add", slot="{delay}")
    async def add(delay):
        calls.put_nowait(delay)
        await asyncio.sleep(delay)
        return ringfence.current_attempt().lease.fence

    assert len(set(await asyncio.gather(add(0), add(0)))) == 1
    task = asyncio.create_task(add(600))
    assert [await calls.get(), await calls.get()] == [0, 600]
    await cancel(task)
    with pytest.raises(ringfence.OutcomeUnknown):
        await add(600)


def test_client_outlives_an_event_loop(client):
    aclient = ringfence.AsyncClient(client.urls)
    assert asyncio.run(aclient.jwks()) == asyncio.run(aclient.jwks())
