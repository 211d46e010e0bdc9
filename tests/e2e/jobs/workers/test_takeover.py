"""The worker that gets a strict job, and the errors and the warning of a job without `strict`."""

import re
from contextlib import closing
from dataclasses import replace
from functools import partial

import httpx
import pytest
import ringfence
from ringfence import LeaseLost, StepError

from approvals.rules.tenant import Tenant
from harness import wait_until
from harness.gateway import DROP, Reply

from .driver import Driver
from .marks import guard_only
from .order import Order
from .sdks import SDKS, needs
from .shop import GuardedShop

pytestmark = guard_only


@pytest.fixture
def assign(driver, tenant, relay, order):
    defaults = {"job": order.name, "scope": order.resource, "strict": True, "redo": False, "wait_ms": 0}
    return partial(driver.call, "assign", url=relay.url, token=tenant.orchestrator.token, **defaults)


def test_only_a_later_attempt_of_the_queue_replaces_the_holder(order):
    first = order.take(attempt=1)
    for attempt in (None, 1):
        with pytest.raises(ringfence.Conflict, match="write_set_conflict"):
            order.take(attempt=attempt)
    second = order.take(attempt=5)
    with pytest.raises(LeaseLost):
        order.step(first, "ship")
    assert (first.attempt, second.attempt, order.effects) == (1, 2, [])


@pytest.mark.parametrize("subtree", [pytest.param(None, marks=pytest.mark.matrix), "order/**"])
def test_late_write_of_a_replaced_attempt_is_rejected_under_optimistic_scopes(
    cluster, driver, postgres, upstream, cleanup, kind, subtree
):
    # Other scenarios hold exclusive scopes in the collection.
    tenant = Tenant(cluster)
    client = cleanup.enter_context(ringfence.Client(cluster.urls, tenant.orchestrator.token, timeout=60))
    shop = cleanup.enter_context(GuardedShop(postgres.create_database(), upstream, tenant))
    order, other = (
        Order(driver, tenant, client, shop, scope=lambda own: ringfence.Scope(subtree or own, "optimistic"))
        for _ in range(2)
    )

    with other.take() as concurrent:
        shop.front.script(DROP)
        with pytest.raises(ringfence.OutcomeUnknown):
            order.step(order.take(attempt=1), "ship")
        with order.take(attempt=2) as lease:
            shop.forward(shop.front.writes[0])
            order.step(lease, "refund")
        other.step(concurrent, "ship")
    assert (order.effects, other.effects) == (["refund"], ["ship"])


@pytest.mark.parametrize("finishes", [True, False])
def test_second_delivery_waits_for_the_holder(client, order, relay, pool, finishes):
    holder = client.take(order.assignment, attempt=1).acquire()
    waiting = pool.submit(order.take, url=relay.url, attempt=1, wait_ms=60_000)
    wait_until("the worker asks again", lambda: len(relay.requests) > 1)
    if finishes:
        holder.finish()
        assert isinstance(waiting.exception(), ringfence.AssignmentFinished)
    else:
        holder.release()
        with waiting.result() as lease:
            assert lease.attempt == 2


def test_canceled_job_stops_its_worker_and_the_next(client, order):
    with pytest.raises(LeaseLost), order.take():
        client.cancel_assignment(order.assignment)
    with pytest.raises(ringfence.AssignmentCanceled):
        order.take()


@needs("assign")
def test_canceled_job_is_reopened_only_by_redo(client, order, assign):
    client.cancel_assignment(order.assignment)
    with pytest.raises(ringfence.AssignmentCanceled):
        assign()
    with pytest.raises(ringfence.InvalidRequest):
        assign(strict=False, redo=True)
    assert client.get_job(assign(redo=True))["state"] == "reserved"


@needs("assign")
@pytest.mark.parametrize(
    ("redo", "lost"), [(False, []), (True, []), (True, [DROP])], ids=["new", "answered", "resent"]
)
def test_waiting_job_can_be_canceled(client, order, assign, relay, pool, redo, lost):
    def is_long_wait(request):
        return request.path == "/v1/assignments" and request.json()["wait_ms"] > 1

    replies = iter(lost)
    relay.after = lambda request: next(replies, None) if is_long_wait(request) else None
    waiting = pool.submit(assign, job=f"after-{order.name}", redo=redo, wait_ms=30_000)
    wait_until("the long wait starts", lambda: any(map(is_long_wait, relay.requests)))
    [waiter] = wait_until("the job waits", lambda: client.get_resource(order.resource)["waiting"])
    client.cancel_assignment(waiter["run"])
    with pytest.raises(ringfence.AssignmentCanceled):
        waiting.result()


@needs("assign")
def test_redo_waits_for_its_write_set(client, order, assign, relay, pool):
    client.cancel_assignment(order.assignment)
    blocker = client.assign(f"before-{order.name}", order.resource, strict=True)
    waiting = pool.submit(assign, redo=True, wait_ms=60_000)
    wait_until("the job is reopened", lambda: len(relay.requests) > 1)
    client.cancel_assignment(blocker)
    assert client.get_job(waiting.result())["state"] == "reserved"


def test_redo_of_a_job_that_is_not_retained_warns(order, driver):
    order.take().finish()
    assert "may lack" not in driver.log
    order.name += "-never-seen"
    order.assign(redo=True)
    order.take().finish()
    assert "may lack" in driver.log


@needs("assign", "not strict")
def test_job_without_strict_runs_on_an_old_node_and_has_no_steps(order, assign, relay, mistake):
    unknown = Reply(400, {"error": "unknown_field", "category": "invalid", "status": 400})
    fields = (b'"strict"', b'"redo"', b'"queue_attempt"')
    relay.before = lambda request: unknown if any(each in request.body for each in fields) else None
    with pytest.raises(ringfence.InvalidRequest):
        assign()

    order.assignment = assign(job=f"old-{order.name}", scope="order/old", strict=False)
    with order.take(url=relay.url, attempt=1) as lease:
        assert lease.attempt is None
        for call in (lease.resume, lease.env, lambda: lease.step("a", pytest.fail)):
            with mistake("not strict", "assign it with `assign(_j|J)ob`"):
                call()


def test_cluster_below_level_12_gets_no_new_field(has, shop, order, relay):
    def without_label(request):
        reply = forward(request)
        return replace(reply, body=reply.body.replace(b"history_version", b"other"))

    forward, relay.default = relay.default, without_label
    with pytest.raises(StepError, match="upgrade"), order.take(url=relay.url) as lease:
        lease.step("draft", lambda: 1, rerunnable=True)
        with pytest.raises(StepError, match="already called"):
            lease.step("draft", pytest.fail)
        shop.front.script(Reply(412))
        with pytest.raises(httpx.HTTPStatusError):
            order.step(lease, "ship?shard=1")
        if has("env"):
            with pytest.raises(StepError, match="upgrade"):
                lease.env()
        lease.pause()
    assert not re.findall(
        b"rerunnable|repeat|route|stale|adopt", b"".join(each.body for each in relay.requests)
    )


@needs("not strict")
def test_only_a_job_without_strict_causes_a_warning_and_only_one(
    sdk, binaries, tmp_path, tenant, client, shop
):
    with closing(Driver(SDKS[sdk].command(binaries), tmp_path / "driver.log")) as driver:
        for strict in (True, False, False):
            Order(driver, tenant, client, shop, strict).take().finish()
            assert driver.log.count("not strict") == (0 if strict else 1)
