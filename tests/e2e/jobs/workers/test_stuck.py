"""Every job that cannot continue by itself has a way out."""

from contextlib import suppress
from unittest.mock import Mock

import httpx
import pytest
import ringfence
from ringfence import OutcomeUnknown, StepError

from harness import wait_until
from harness.gateway import DROP, Reply
from leases.python_client.support import approve, pending

from .driver import Crash
from .marks import guard_only
from .sdks import needs

pytestmark = guard_only


@pytest.mark.matrix_except("python-*")
def test_repeated_name_outlasts_its_attempt(order):
    with pytest.raises(StepError, match="already called"), order.take() as lease:
        for action in ("stop", "start", "stop"):
            order.step(lease, action)

    # A checkpoint makes the retry start at the third call.
    for action in ("stop", "other"):
        with pytest.raises(StepError, match="job resolve"), order.take() as lease:
            lease.step(action, pytest.fail, action)
    with pytest.raises(StepError):
        order.take().finish()

    order.resolve("stop", "--again")
    with order.take() as lease:
        order.step(lease, "stop")
    assert order.effects == ["stop", "start", "stop"]


@pytest.mark.matrix_except("rust-False-guard")
@pytest.mark.parametrize("has_recovered", [False, True])
def test_repeated_name_after_a_failed_step_ends_only_its_attempt(shop, order, has_recovered):
    shop.script_writes(shop.forward, Reply(429))
    with pytest.raises(StepError, match="already called"), order.take() as lease:
        order.step(lease, "reserve")
        with pytest.raises(httpx.HTTPStatusError):
            order.step(lease, "ship")
        if has_recovered:
            order.step(lease, "ship")
        order.step(lease, "reserve")
    assert bool(order.job.get("attention")) == has_recovered

    with pytest.raises(StepError, match="twice" if has_recovered else "ship"), order.take() as lease:
        order.step(lease, "reserve")
    if not has_recovered:
        with order.take() as lease:
            order.step(lease, "reserve")
            order.step(lease, "ship")
    assert order.effects == ["reserve", "ship"]


@pytest.mark.matrix_except("python-*")
def test_name_can_be_used_again_after_a_failure_or_an_undo(order, lease):
    with pytest.raises(ZeroDivisionError):
        lease.step("reserve", lambda: 1 / 0)
    order.step(lease, "reserve")
    order.step(lease, "release", undoes="reserve")
    order.step(lease, "reserve")
    assert not order.job.get("attention")


@pytest.mark.matrix_except("typescript---done-effects0-guard")
@pytest.mark.parametrize(
    ("decision", "effects"), [("--done", ["pay old"]), ("--again", ["pay old", "pay new"])]
)
def test_person_decides_on_a_step_whose_arguments_have_changed(order, decision, effects):
    with suppress(Crash), order.take() as lease:
        lease.step("pay", order.write, lease, "pay", "old")
        raise Crash
    with pytest.raises(StepError, match="job resolve"), order.take() as lease:
        lease.step("pay", order.write, lease, "pay", "new")

    order.resolve("pay", decision)
    with order.take() as lease:
        number = lease.step("pay", order.write, lease, "pay", "new")
    assert order.effects == effects and number == max(order.rows)


@pytest.mark.matrix
@pytest.mark.parametrize("stopped", ["finish", "retry"])
def test_job_waits_for_a_service_that_is_gone_until_a_person_confirms_its_write(
    shop, order, upstream, driver, stopped
):
    upstream.default, new_url, order.url = shop.forward, order.url, f"{upstream.url}/orders/{order.name}"
    with (
        pytest.raises(ringfence.Unavailable, match=f"job resolve {order.name} pay --done"),
        order.take() as lease,
    ):
        order.step(lease, "pay")
        upstream.default, order.url = Reply(503), new_url
        if stopped == "retry":
            lease.release()
            order.take()
    assert order.job["state"] == "reserved"

    order.resolve("pay", "--done")
    with order.take() as lease:
        order.step(lease, "ship")
    assert order.effects == ["pay", "ship"] and "did not call" not in driver.log


@pytest.mark.matrix_except("rust-*")
def test_unknown_write_cannot_run_again_while_a_copy_may_arrive(shop, order):
    shop.front.script(DROP)
    with pytest.raises(OutcomeUnknown), order.take() as lease:
        order.step(lease, "pay")
    assert order.resolve("pay", "--again", check=False).returncode != 0

    shop.forward(shop.front.writes[0])
    order.resolve("pay", "--done", "--result", "7")
    with order.take() as lease:
        assert order.step(lease, "pay") == 7
    assert order.effects == ["pay"]


@pytest.mark.matrix_except("denied-typescript-guard")
@needs("once")
@pytest.mark.parametrize("ending", ["expired", "denied"])
def test_approval_is_requested_again_only_if_it_has_expired(tenant, approver, order, ending):
    def attempt():
        with order.take() as lease:
            lease.step("pay", lambda: lease.once(order.resource, order.name, pay))

    pay, rule = Mock(return_value="paid"), {"scope": order.resource, "approval": "per_operation"}
    tenant.set_rules(rule | {"approve_within_ms": 1000 if ending == "expired" else 60_000})
    with pytest.raises((ringfence.ApprovalPending, ringfence.Stale)):
        attempt()

    if ending == "denied":
        approver.deny(pending(approver)["id"], "too much")
        with pytest.raises(ringfence.ApprovalDenied):
            attempt()
    else:
        wait_until("the approval expires", lambda: not list(approver.approvals(state="pending")))
        tenant.set_rules(rule)
        with pytest.raises(ringfence.ApprovalPending):
            attempt()
        approve(approver)
        attempt()
    assert pay.call_count == (ending == "expired")


@pytest.mark.matrix_except("rust-*")
def test_paused_job_frees_its_write_set_and_continues_when_assigned(client, order):
    with order.take() as lease:
        number = order.step(lease, "reserve")
        lease.pause()
    assert order.job["is_paused"] and client.get_resource(order.resource)["holders"] == []
    with pytest.raises(ringfence.AssignmentPaused):
        order.take()

    order.assign()
    with order.take() as lease:
        assert order.step(lease, "reserve") == number
        order.step(lease, "ship")
    assert order.effects == ["reserve", "ship"]


def test_paused_job_can_be_canceled(client, order, lease):
    lease.pause()
    client.cancel_assignment(order.assignment)
    with pytest.raises(ringfence.AssignmentCanceled):
        order.assign()


def test_first_id_cancels_a_job_that_has_continued_after_a_pause(client, order, lease):
    first = order.assignment
    lease.pause()
    order.assign()
    with pytest.raises(ringfence.LeaseLost), order.take() as lease:
        client.cancel_assignment(first)
        order.step(lease, "ship")
    assert order.effects == []


@pytest.mark.matrix_except("rust-*")
def test_job_pauses_only_once_its_writes_are_settled(shop, order):
    def ship_and_pause(fault):
        with order.take() as lease:
            shop.front.script(fault)
            with suppress(OutcomeUnknown):
                order.step(lease, "ship")
            lease.pause()

    with pytest.raises(OutcomeUnknown):
        ship_and_pause(DROP)
    assert order.job["state"] == "reserved"
    ship_and_pause(shop.lose_response)
    assert order.job["is_paused"] and order.outcomes == ["done"]


@pytest.mark.matrix_except("rust-*")
def test_pause_survives_a_lost_response(order, relay):
    lost = iter([DROP])
    relay.after = lambda request: next(lost, None) if request.path.endswith("/pause") else None
    order.take(url=relay.url).pause()
    assert order.job["is_paused"] and not list(lost)
