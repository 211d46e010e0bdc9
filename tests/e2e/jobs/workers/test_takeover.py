"""The worker that gets a job."""

import re
import socket
from dataclasses import replace
from functools import partial

import pytest
import ringfence
from ringfence import LeaseLost

from approvals.rules.tenant import Tenant
from harness import wait_until
from harness.gateway import DROP

from .marks import guard_only
from .order import Order
from .shop import GuardedShop

pytestmark = guard_only


@pytest.fixture
def assign(driver, tenant, relay, order):
    defaults = {"job": order.name, "scope": order.resource, "redo": False, "wait_ms": 0}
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


def test_each_attempt_records_its_worker_and_its_end(order):
    order.take().release()
    order.take(wait_ms=60_000).pause()
    order.assign()
    order.take().finish()

    def ends():
        return [(attempt.get("end"), attempt["reason"]) for attempt in order.job["attempts"]]

    wait_until("each run has ended", lambda: all(reason for _, reason in ends()))
    assert ends() == [(end, end) for end in ("failed", "paused", "finished")]
    [name] = {attempt["worker_name"] for attempt in order.job["attempts"]}
    assert re.fullmatch(rf"{re.escape(socket.gethostname())}:\d+", name)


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


@pytest.mark.matrix_except("*-True-*")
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


def test_canceled_job_is_reopened_only_by_redo(client, order, assign):
    client.cancel_assignment(order.assignment)
    with pytest.raises(ringfence.AssignmentCanceled):
        assign()
    assert client.get_job(assign(redo=True))["state"] == "reserved"


@pytest.mark.matrix_except("*-new-*")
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


def test_redo_waits_for_its_write_set(client, order, assign, relay, pool):
    client.cancel_assignment(order.assignment)
    blocker = client.assign_job(f"before-{order.name}", order.resource)
    waiting = pool.submit(assign, redo=True, wait_ms=60_000)
    wait_until("the job is reopened", lambda: len(relay.requests) > 1)
    client.cancel_assignment(blocker)
    assert client.get_job(waiting.result())["state"] == "reserved"


@pytest.mark.matrix
def test_redo_of_a_job_that_is_not_retained_warns(order, driver):
    order.take().finish()
    assert "may lack" not in driver.log
    order.name += "-never-seen"
    order.assign(redo=True)
    order.take().finish()
    assert "may lack" in driver.log


def test_worker_gives_back_an_assignment_without_a_history(order, relay):
    def without_label(request):
        reply = forward(request)
        return replace(reply, body=reply.body.replace(b'"strict_attempt"', b'"other"'))

    forward, relay.default = relay.default, without_label
    with pytest.raises(ringfence.Error, match="no history"):
        order.take(url=relay.url)
    assert order.job["state"] == "reserved"
    order.take().finish()
