"""A queue's handler cancels the ID of a message that has failed, although its job may have continued."""

import pytest
from ringfence import AssignmentError, AssignmentPaused, Conflict
from ringfence._job.cancel import MAX_FAILED_TAKES, FailedTakes

from harness import wait_until

from .driver import Crash
from .marks import guard_only


@pytest.fixture(params=["expired", "paused"])
def outdated(request, new_order, shop):
    """An order whose job has continued, and its first ID. The worker's client has no failed take of that."""
    if request.param == "paused":
        order = new_order(shop)
        order.take().pause()
    else:
        order = new_order(shop, expires_in=1)
        wait_until("the job expires", lambda: order.job["state"] == "expired")
    first = order.assignment
    order.assign()
    return order, first


def fail_delivery(order, assignment):
    latest, order.assignment = order.assignment, assignment
    with pytest.raises(AssignmentError):
        order.take()
    order.assignment = latest


@pytest.mark.matrix_except("paused-*")
@guard_only
def test_failed_delivery_does_not_cancel_the_continuation(outdated):
    order, first = outdated
    fail_delivery(order, first)
    order.cancel(first)
    with order.take() as lease:
        order.step(lease, "ship")
    assert order.effects == ["ship"]


@pytest.mark.matrix_except("paused-*")
@guard_only
def test_handler_can_spare_the_continuation_without_a_take(outdated):
    order, first = outdated
    order.cancel(first, only_this_id=True)
    assert order.job["state"] == "reserved"
    order.cancel(order.assignment, only_this_id=True)
    assert order.job["state"] == "canceled"


@pytest.mark.matrix_except("typescript-paused-*")
@guard_only
@pytest.mark.parametrize("canceler", ["other client", "no failed take", "declared"])
def test_any_other_cancel_by_the_first_id_ends_the_job(client, driver, outdated, canceler):
    order, first = outdated
    if canceler == "no failed take":
        order.cancel(first)
    elif canceler == "other client":
        fail_delivery(order, first)
        client.cancel_assignment(first)
    else:
        fail_delivery(order, first)
        order.cancel(first)
        assert "was not canceled" in driver.log
        order.cancel(first, only_this_id=False)
    assert order.job["state"] == "canceled"


@pytest.mark.matrix_except("*-open-*")
@guard_only
@pytest.mark.parametrize("state", ["open", "paused"])
def test_failed_delivery_still_cancels_its_own_assignment(order, state):
    if state == "paused":
        order.take().pause()
        fail_delivery(order, order.assignment)
    else:
        with pytest.raises(Crash), order.take():
            raise Crash
    order.cancel(order.assignment)
    assert order.job["state"] == "canceled"


@pytest.mark.matrix
@guard_only
def test_failure_no_longer_counts_once_the_client_has_paused_the_job(order):
    first = order.assignment
    order.take().release()
    order.take().pause()
    order.assign()
    order.cancel(first)
    assert order.job["state"] == "canceled"


@pytest.mark.matrix
@guard_only
@pytest.mark.parametrize("has_failed_before", [False, True])
def test_duplicate_of_a_paused_job_does_not_keep_its_first_id_from_canceling(
    client, order, has_failed_before
):
    first = order.assignment
    if has_failed_before:
        order.take().release()
    with client.take(first) as job:
        job.pause()
    with pytest.raises(AssignmentPaused):
        order.take()

    order.assign()
    order.cancel(first)
    assert order.job["state"] == "canceled"


@guard_only
def test_duplicate_of_a_held_job_does_not_keep_its_first_id_from_canceling(client, order):
    first = order.assignment
    with client.take(first) as job:
        with pytest.raises(Conflict):
            order.take()
        job.pause()

    order.assign()
    order.cancel(first)
    assert order.job["state"] == "canceled"


@guard_only
@pytest.mark.matrix
def test_duplicate_of_a_held_job_does_not_hide_a_failed_attempt(client, order):
    first = order.assignment
    order.take().release()
    with client.take(first) as job:
        with pytest.raises(Conflict):
            order.take()
        job.pause()

    order.assign()
    order.cancel(first)
    assert order.job["state"] == "reserved"


def test_python_keeps_only_the_latest_failed_takes():
    takes = FailedTakes()
    for number in [*range(MAX_FAILED_TAKES), 0, MAX_FAILED_TAKES]:
        takes.add(str(number))
    assert [str(number) in takes for number in range(3)] == [True, False, True]
