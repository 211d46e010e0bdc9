"""The states of an attempt. A requeue lets the function run again, so it needs proof of no effect."""

import os

import httpx
import pytest

from ringfence import Failed, LeaseLost, NoEffect, OutcomeUnknown, Unavailable, WriteRejected, current_attempt
from ringfence._lease.evidence import count_write

from ..support import URL, problem, response
from .slot import (
    APPROVAL,
    CANCEL,
    CHARGED,
    CLAIM,
    COMPLETE,
    KEY,
    MARK_UNKNOWN,
    READ,
    REQUEUE,
    RESUME,
    START,
    operation,
    raising,
    rejected,
)

ModelRetry = type("ModelRetry", (Exception,), {"__module__": "pydantic_ai"})
SPENT = response(422, error="fingerprint_conflict", state="failed")
EXISTS = response(412, request=httpx.Request("PUT", URL, headers={"If-None-Match": "*"}))


@pytest.fixture
def left_unknown(cluster, slot):
    """Record an earlier call without an ending. Return the writes of a retry that settles nothing."""
    slot.configure(idempotent=True)
    cluster.on(CLAIM, operation("unknown"))
    return [CLAIM, RESUME]


@pytest.mark.parametrize(
    ("error", "report"),
    [
        (RuntimeError(), MARK_UNKNOWN),
        (KeyboardInterrupt(), MARK_UNKNOWN),
        (ModelRetry(), MARK_UNKNOWN),
        (LookupError(), REQUEUE),
    ],
)
def test_only_a_listed_exception_requeues(cluster, slot, error, report):
    slot.configure(no_effect=(NoEffect, LookupError))
    with pytest.raises(type(error)):
        slot.call(raising(error))
    assert cluster.writes == [CLAIM, START, report]


def test_a_nested_failure_says_nothing_about_the_enclosing_function(cluster, slot):
    with pytest.raises(OutcomeUnknown):
        slot.call(raising(Failed("declined", problem={"operation": "op_2"})))
    assert cluster.writes == [CLAIM, START, MARK_UNKNOWN]


def test_no_effect_counts_only_for_the_innermost_function(cluster, slot):
    with pytest.raises(OutcomeUnknown):
        slot.call(lambda: slot.call(raising(NoEffect())))
    assert cluster.writes == [CLAIM, START, CLAIM, START, REQUEUE, MARK_UNKNOWN]


@pytest.mark.parametrize(
    ("kind", "raised"), [(NoEffect, OutcomeUnknown), (Failed, OutcomeUnknown), (LookupError, LookupError)]
)
def test_a_retry_without_effect_leaves_the_operation_unknown(cluster, slot, left_unknown, kind, raised):
    slot.configure(no_effect=(NoEffect, LookupError))
    with pytest.raises(raised):
        slot.call(raising(kind("declined")))
    assert cluster.writes == left_unknown


@pytest.mark.parametrize("rejection", [response(412), SPENT])
def test_a_rejected_retry_leaves_the_operation_unknown(cluster, slot, left_unknown, rejection):
    slot.join_job()
    with pytest.raises(httpx.HTTPStatusError):
        slot.call(rejected(rejection, then=rejection.raise_for_status))
    assert cluster.writes == left_unknown


def test_a_retry_that_returns_settles_the_operation(cluster, slot, left_unknown):
    assert slot.call() == "charged"
    assert cluster.writes == [*left_unknown[:2], COMPLETE]


def test_only_an_idempotent_function_is_retried(cluster, slot, left_unknown):
    slot.configure(idempotent=False)
    with pytest.raises(OutcomeUnknown):
        slot.call()
    assert slot.runs == 0
    assert cluster.writes == [each for each in left_unknown if each != RESUME]


@pytest.mark.parametrize(
    ("function", "raised", "reports"),
    [
        (rejected(response(412)), WriteRejected, [REQUEUE]),
        (rejected(response(412), then=raising(ValueError())), ValueError, [REQUEUE]),
        (rejected(response(412), then=raising(TimeoutError())), TimeoutError, [MARK_UNKNOWN]),
        (rejected(response(412), then=raising(SystemExit())), SystemExit, [MARK_UNKNOWN]),
        (rejected(response(412), SPENT), WriteRejected, [REQUEUE, CANCEL]),
        (rejected(SPENT, then=raising(LookupError())), LookupError, [REQUEUE, CANCEL]),
        (rejected(EXISTS), WriteRejected, [COMPLETE]),
        (raising(ValueError()), ValueError, [MARK_UNKNOWN]),
    ],
)
def test_a_jobs_first_call_is_requeued_if_rejections_prove_no_effect(
    cluster, slot, function, raised, reports
):
    slot.join_job()
    slot.configure(no_effect=(NoEffect, LookupError))
    with pytest.raises(raised):
        slot.call(function)
    assert cluster.writes == [CLAIM, START, *reports]


def test_a_rejection_beside_another_write_does_not_requeue(cluster, slot):
    slot.join_job()
    assert slot.call(rejected(response(412), then=lambda: count_write() and "mailed")) == "mailed"
    assert cluster.writes == [CLAIM, START, COMPLETE]


def test_a_nested_call_is_an_effect_of_the_enclosing_function(cluster, slot):
    slot.join_job()
    assert slot.call(rejected(response(412), then=slot.call)) == "charged"
    assert REQUEUE not in cluster.writes


def test_an_accepted_rejection_is_a_result(cluster, slot):
    slot.join_job()
    slot.configure(accept=frozenset([412]))
    assert slot.call(rejected(response(412))) == "ignored"
    assert cluster.writes == [CLAIM, START, COMPLETE]


def test_a_creation_that_found_its_object_does_not_run_again(cluster, slot):
    slot.join_job()
    with pytest.raises(WriteRejected, match="does not run again"):
        slot.call(rejected(EXISTS))

    cluster.on(CLAIM, operation(**cluster.sent(COMPLETE)[0].body))
    with pytest.raises(WriteRejected, match="does not run again"):
        slot.call()
    slot.configure(accept=frozenset([412]))
    assert (slot.call(), slot.runs) == ("ignored", 1)


@pytest.mark.parametrize(
    ("state", "route", "reply"),
    [
        ("queued", START, problem(409, "operation_in_progress", operation="op_1")),
        ("queued", START, problem(409, "invalid_transition")),
        ("queued", START, operation("succeeded")),
        ("unknown", RESUME, problem(409, "invalid_transition")),
        ("unknown", RESUME, operation("succeeded")),
    ],
)
def test_the_function_does_not_run_if_another_executor_was_first(cluster, slot, state, route, reply):
    slot.configure(idempotent=True)
    cluster.on(CLAIM, operation(state))
    cluster.on(route, reply)
    cluster.on(READ, operation(**CHARGED))
    assert (slot.call(), slot.runs) == ("charged", 0)
    assert cluster.writes == [CLAIM, route]


@pytest.mark.parametrize(
    ("second", "reports"),
    [
        (operation("running"), [REQUEUE]),
        (operation("unknown"), [REQUEUE]),
        (problem(409, "operation_in_progress", operation="op_1"), []),
        (OutcomeUnknown("lost"), []),
    ],
)
def test_a_lost_start_is_undone_only_if_it_has_applied(cluster, slot, second, reports):
    cluster.on(START, OutcomeUnknown("lost"), second)
    with pytest.raises(OutcomeUnknown):
        slot.call()
    assert (cluster.writes, slot.runs) == ([CLAIM, START, START, *reports], 0)

    first, again = cluster.sent(START)
    assert first == again and first.key and first.body == {"lease": "lease_1"}


def test_the_function_does_not_run_after_the_loss_of_its_lease(cluster, slot):
    cluster.on(START, lambda: slot.lease.hold.end("revoked") or operation("running"))
    with pytest.raises(LeaseLost):
        slot.call()
    assert (cluster.writes, slot.runs) == ([CLAIM, START, REQUEUE], 0)


@pytest.mark.parametrize(
    ("error", "raised"),
    [
        (problem(403, "forbidden"), OutcomeUnknown),
        (problem(409, "operation_in_progress"), OutcomeUnknown),
        (problem(409, "lease_ended"), LeaseLost),
        (problem(503, "no_leader"), Unavailable),
    ],
)
def test_the_function_does_not_run_after_a_refused_resume(cluster, slot, error, raised):
    slot.configure(idempotent=True)
    cluster.on(CLAIM, operation("unknown"))
    cluster.on(READ, operation("unknown"))
    cluster.on(RESUME, error)
    with pytest.raises(raised):
        slot.call()
    assert (cluster.writes, slot.runs) == ([CLAIM, RESUME], 0)


def test_the_write_carries_the_operations_key_approval_and_version(cluster, slot):
    cluster.on(START, operation("running", approval="apr_1", expected_version="7"))
    cluster.on(APPROVAL, {"statement": "signed"})
    assert slot.call(lambda: current_attempt().headers()) == {
        "Ringfence-Grant": "grant_1",
        "Idempotency-Key": f'"{KEY}"',
        "Ringfence-Approval": "signed",
        "If-Match": '"7"',
    }


def test_the_function_does_not_run_if_its_start_is_replayed_as_unknown(cluster, slot):
    cluster.on(START, operation("unknown"))
    with pytest.raises(LeaseLost, match=r"\(expired\)"):
        slot.call()
    [requeue] = cluster.sent(REQUEUE)
    assert (slot.runs, requeue.body) == (0, {"lease": "lease_1"})
    # Without a key, a resent requeue could undo the next attempt's start.
    assert requeue.key not in (None, cluster.sent(START)[0].key)


def test_a_retry_that_the_cluster_cannot_resume_stays_unknown(cluster, slot):
    slot.configure(idempotent=True)
    cluster.on(CLAIM, operation("unknown", executor={"run": "run_0"}))
    cluster.on(READ, operation("unknown"))
    cluster.on(RESUME, problem(409, "invalid_transition"))
    with pytest.raises(OutcomeUnknown):
        slot.call()
    [resume] = cluster.sent(RESUME)
    assert resume.key and (resume.body, slot.runs) == ({"lease": "lease_1"}, 0)


def test_a_forked_child_does_not_requeue_its_parents_operation(cluster, slot, monkeypatch):
    def end_in_child():
        patch.setattr(os, "getpid", lambda: 0)
        raise NoEffect

    with monkeypatch.context() as patch, pytest.raises(NoEffect):
        slot.call(end_in_child)
    assert cluster.writes == [CLAIM, START]


def test_the_function_can_watch_for_the_loss_of_its_lease(slot):
    assert slot.call(lambda: current_attempt().lost is slot.lease.hold.lost)
