"""The parts of a job that depend on Python's threads, tasks, signatures and types."""

import asyncio
import json
import pickle
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass
from decimal import Decimal
from unittest.mock import Mock

import httpx
import pytest
import requests
import ringfence
from ringfence import OutcomeUnknown, StepError

from harness import wait_until
from harness.api import HTTP
from harness.gateway import DROP
from leases.python_client.senders import LOST, NO_CERTIFICATES

from .driver import Crash
from .marks import guard_only
from .order import PythonOrder
from .shop import INVALID


@pytest.fixture
def order(shop, client):
    return PythonOrder(shop, client)


@pytest.fixture
def anyio_backend():
    return "asyncio"


def in_thread(function, *args):
    """Wait for a function and ignore its error, as `Thread.join` does."""
    with ThreadPoolExecutor(1) as pool:
        pool.submit(function, *args)


@pytest.mark.parametrize(("kind", "has_lease"), [("guard", True), ("guard", False), ("explicit", True)])
def test_write_in_a_thread_needs_the_context_of_its_step(order, has_lease):
    with order.take() as lease:
        write = (order.write, lease if has_lease else None, "pay")
        for refused in (write, [lease.headers]):
            with pytest.raises(StepError, match="copy_context"):
                lease.step("pay", lambda refused=refused: in_thread(*refused))
        lease.step("pay", lambda: in_thread(copy_context().run, *write))

        in_thread(*write)
        assert lease.step("compute", lambda: 1, rerunnable=True) == 1
    assert order.effects == ["pay"]


@guard_only
def test_step_counts_as_running_before_the_cluster_knows_of_it(order, pool):
    lease, function = order.take().acquire(), Mock()

    def meanwhile():
        for call in (
            lambda: lease.step("b", function, undoes="a"),
            lease.resume,
            lambda: lease.step("a", function),
            lease.finish,
        ):
            with pytest.raises(StepError, match=r"still running|job resolve"):
                pool.submit(call).result()

    for name, work in (("a", meanwhile), ("late", function)):
        with pytest.raises(ringfence.LeaseLost):
            lease.step(name, lambda work=work: work(), rerunnable=True)
    assert not function.called and order.client.get_job(order.assignment)["state"] == "reserved"
    with pytest.raises(StepError, match="`a`"):
        order.take().acquire().finish()
    with order.take() as lease:
        assert lease.step("a", lambda: 1, rerunnable=True) == 1


@pytest.mark.matrix
def test_cancel_reaches_a_job_through_an_expired_id(client):
    first = client.assign_job("expiring", "order/expiring", expires_in=1)
    wait_until("the assignment expires", lambda: client.get_job(first)["state"] == "expired")
    second = client.assign_job("expiring", "order/expiring")
    client.cancel_assignment(first)
    with pytest.raises(ringfence.AssignmentCanceled):
        client.take(second).acquire()


@pytest.mark.matrix_except("X-Pool")
@pytest.mark.parametrize("routing", ["X-Pool", ["X-Pool: b"], ["?pool"], [""]])
def test_routing_must_list_names(client, routing):
    with pytest.raises(ringfence.InvalidRequest, match="routing"):
        client.take("run_" + "0" * 26, routing=routing)


@guard_only
def test_writes_that_the_history_would_miss_are_refused(order, upstream):
    with order.take() as lease:
        for call in (
            lease.headers,
            lambda: HTTP.post(upstream.url, auth=ringfence.GuardAuth()),
        ):
            with pytest.raises(StepError):
                call()
    assert upstream.requests == []


@guard_only
def test_arguments_are_compared_by_parameter(order):
    with suppress(Crash), order.take() as lease:
        first = lease.step("a", order.write, lease, "comment", "ann")
        raise Crash
    with order.take() as lease:
        with pytest.raises(StepError, match="other arguments"):
            lease.step("a", order.write, lease, "comment", method="ann")
        with pytest.raises(StepError, match="closure"):
            lease.step("b", order.write, lease, "comment", object())
        assert lease.step("a", order.write, text="ann", action="comment", lease=lease) == first


@guard_only
def test_function_that_accepts_the_keyword_rerunnable_gets_it(order):
    def echo(value):
        HTTP.get(order.url, auth=ringfence.GuardAuth())
        return value

    with order.take() as lease:
        assert lease.step("named", lambda rerunnable: echo(rerunnable), rerunnable="yes") == "yes"
        assert lease.step("any", lambda **options: echo(options), rerunnable=True) == {"rerunnable": True}


@guard_only
def test_caught_failure_to_pause_does_not_pass_for_a_finish(shop, order):
    shop.front.script(DROP)
    with pytest.raises(OutcomeUnknown), order.take() as lease:
        with pytest.raises(StepError, match="still running"):
            lease.step("wait", lambda: lease.pause())
        with suppress(*LOST):
            order.step(lease, "ship")
        with suppress(OutcomeUnknown):
            lease.pause()


@guard_only
def test_recorded_refusal_reaches_the_handler_of_the_first_attempt(shop, order):
    for text in (INVALID, ""):
        with suppress(Crash), order.take() as lease:
            with pytest.raises(httpx.HTTPStatusError) as raised:
                lease.step("card", lambda text=text: order.write(lease, "card", text))
            order.step(lease, "wallet")
            raise Crash
    assert order.effects == ["wallet"] and len(shop.front.writes) == 2

    error = raised.value
    assert isinstance(error, requests.HTTPError) and "has written since" in str(error)
    assert (error.response.status_code, error.request.method) == (400, "POST")
    assert type(pickle.loads(pickle.dumps(error))) is ringfence.WriteRejected


@dataclass
class Quote:
    price: Decimal


@guard_only
def test_result_is_replayed_with_its_type_or_rejected_at_once(order):
    def quote() -> Quote:
        return Quote(Decimal(lease.attempt))

    for _ in range(2):
        with suppress(Crash), order.take() as lease:
            assert lease.step("quote", quote, rerunnable=True) == Quote(Decimal(1))
            raise Crash
    with order.take() as lease, pytest.raises(StepError, match="cannot be rebuilt"):
        lease.step("result", lambda: object(), rerunnable=True)


@pytest.mark.matrix_except("guard")
@pytest.mark.anyio
async def test_concurrent_steps_share_an_adapter(cluster, tenant, shop, order):
    async def comment(name):
        return (await http.post(f"{order.url}/comment", json={"text": name})).raise_for_status().json()["id"]

    async with (
        ringfence.AsyncClient(cluster.urls, tenant.orchestrator.token) as client,
        httpx.AsyncClient(verify=NO_CERTIFICATES) as http,
        client.take(order.assignment, http=http) as lease,
    ):
        http.auth = shop.auth(lease)
        ids = await asyncio.gather(*(lease.step(name, comment, name) for name in "abc"))
        assert [order.rows[each] for each in ids] == ["comment a", "comment b", "comment c"]

        async def twice():
            results = await asyncio.gather(comment("d"), comment("d"), return_exceptions=True)
            return [type(each).__name__ for each in results]

        assert await lease.step("twice", twice) == ["int", "StepError"]

        # A task that outlives its step is outside it.
        tasks = []
        await lease.step("spawn", lambda: tasks.append(asyncio.create_task(comment("e"))), rerunnable=True)
        with pytest.raises(StepError):
            await tasks[0]
    assert len(order.rows) == 4


def interrupt(lease, name):
    """Make a step known, so that its next call starts with a `begin` request."""
    return lease.step(name, lambda: 1 / 0)


@guard_only
@pytest.mark.anyio
@pytest.mark.parametrize("event", ["begin", "end"])
async def test_cancelled_step_can_be_called_again(tenant, order, relay, event):
    function, loop = Mock(return_value=7), asyncio.get_running_loop()

    def cancel(request):
        if f'"{event}"'.encode() in request.body:
            loop.call_soon_threadsafe(task.cancel)

    async with (
        ringfence.AsyncClient(relay.url, tenant.orchestrator.token) as client,
        client.take(order.assignment) as lease,
    ):
        if event == "begin":
            with suppress(ZeroDivisionError):
                await interrupt(lease, "a")
        relay.after = cancel
        task = asyncio.create_task(lease.step("a", lambda: function(), rerunnable=True))
        with pytest.raises(asyncio.CancelledError):
            await task
        assert await lease.step("a", lambda: function(), rerunnable=True) == 7
        assert function.call_count == 1
        with pytest.raises(StepError, match="already called"):
            await lease.step("a", lambda: function(), rerunnable=True)


@guard_only
@pytest.mark.anyio
async def test_asynchronous_lease_resumes_and_pauses(cluster, tenant, order):
    async with (
        ringfence.AsyncClient(cluster.urls, tenant.orchestrator.token) as client,
        client.take(order.assignment) as lease,
    ):
        await lease.resume()
        client.once(order.resource, "notify", slot=order.name)(lambda: None)()
        assert (await lease.resume()).writes[-1].target == "notify"
        await lease.pause()
    assert order.job["is_paused"]


@guard_only
def test_child_gets_the_profiles_gateway_but_not_its_tokens(tenant, order, tmp_path, monkeypatch):
    (tmp_path / "profile.json").write_text(json.dumps({"urls": tenant.cluster.urls}))
    (tmp_path / "orchestrator.token").write_text(tenant.orchestrator.token)
    (tmp_path / "gateway.url").write_text("http://gateway.test\n")
    monkeypatch.setenv("RINGFENCE_DIR", str(tmp_path))
    monkeypatch.delenv("RINGFENCE_GATEWAY_URL", raising=False)

    with ringfence.Client(directory=tmp_path) as client, client.take(order.assignment) as lease:
        env = lease.env()
    assert (env.get("RINGFENCE_DIR"), env["RINGFENCE_GATEWAY_URL"]) == (None, "http://gateway.test")
