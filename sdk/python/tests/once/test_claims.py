"""A call finds the one operation that can have its slot's effect."""

import pytest

from ringfence import Busy, Conflict, OutcomeUnknown

from ..support import problem
from .slot import CANCEL, CHARGED, CLAIM, COMPLETE, KEY, PREEMPT, READ, START, SUCCESSOR_KEY, operation

FIND_SUCCESSOR = f"GET /v1/operations?key={SUCCESSOR_KEY}"
RESOURCE = "GET /v1/resources/orders/1"


def claimed_keys(cluster):
    return [each.key for each in cluster.sent(CLAIM)]


def use_slot_with_other_arguments(cluster, state, **fields):
    cluster.on(
        CLAIM, problem(409, "fingerprint_conflict", operation="op_1", state=state), operation("queued")
    )
    cluster.on(READ, operation(state, fingerprint="other", **fields))
    cluster.on(RESOURCE, {"holders": [], "waiting": []})


def test_a_call_waits_for_a_running_operation(cluster, slot):
    cluster.on(CLAIM, operation("running"))
    cluster.on(READ, operation("running"))
    with pytest.raises(Busy):
        slot.call()

    cluster.on(READ, operation("running"), operation(**CHARGED))
    assert slot.call() == "charged"
    assert cluster.writes == [CLAIM, CLAIM]


@pytest.mark.parametrize("state", ["awaiting_approval", "running", "unknown", "succeeded", "failed"])
def test_other_arguments_cannot_take_a_used_slot(cluster, slot, state):
    use_slot_with_other_arguments(cluster, state)
    with pytest.raises(Conflict, match="other arguments"):
        slot.call()
    assert cluster.writes == [CLAIM]


@pytest.mark.parametrize(
    ("state", "result"), [("queued", None), ("canceled", None), ("failed", {"status": 412})]
)
def test_other_arguments_replace_an_operation_without_effect(cluster, slot, state, result):
    use_slot_with_other_arguments(cluster, state, result=result)
    assert slot.call() == "charged"
    assert claimed_keys(cluster) == [KEY, SUCCESSOR_KEY]
    assert [each.body for each in cluster.sent(CANCEL)] == ([{"replaced": True}] if state == "queued" else [])


@pytest.mark.parametrize(
    ("route", "reply"),
    [
        (RESOURCE, {"holders": [{"run": "run_2", "lease": "lease_2", "purpose": "op_1"}]}),
        (CANCEL, problem(409, "invalid_transition")),
        (CANCEL, problem(403, "forbidden")),
        (READ, operation("canceled")),
    ],
    ids=["has a caller", "has started", "is not ours to cancel", "has the same command"],
)
def test_an_operation_that_cannot_make_way_keeps_its_slot(cluster, slot, route, reply):
    use_slot_with_other_arguments(cluster, "queued")
    cluster.on(route, reply)
    with pytest.raises(Conflict, match="other arguments"):
        slot.call()
    assert (claimed_keys(cluster), slot.runs) == ([KEY], 0)


@pytest.mark.parametrize("reason", ["replaced", "approval_expired"])
def test_a_job_continues_a_command_that_no_person_has_canceled(cluster, slot, reason):
    slot.join_job()
    cluster.on(CLAIM, operation("canceled", cancel_reason=reason), operation("queued"))
    assert slot.call() == "charged"
    assert claimed_keys(cluster) == [KEY, SUCCESSOR_KEY]


@pytest.mark.parametrize(
    ("successors", "code"), [([], "canceled"), ([{"id": "op_2"}], "fingerprint_conflict")]
)
def test_a_command_that_a_person_has_canceled_stays_canceled(cluster, slot, successors, code):
    slot.join_job()
    cluster.on(CLAIM, operation("canceled"))
    cluster.on(FIND_SUCCESSOR, {"items": successors})
    with pytest.raises(Conflict) as raised:
        slot.call()
    assert (raised.value.code, cluster.writes) == (code, [CLAIM])


def test_a_canceled_operation_that_the_store_saw_start_is_unknown(cluster, slot, store):
    slot.join_job()
    slot.records().begin(operation("running"), "earlier")
    cluster.on(CLAIM, operation("canceled", cancel_reason="approval_expired"))
    cluster.on(FIND_SUCCESSOR, {"items": []})
    with pytest.raises(OutcomeUnknown):
        slot.call()
    assert cluster.writes == [CLAIM]


@pytest.mark.parametrize(
    ("fields", "own", "runs"),
    [
        ({}, [{"id": "op_1"}], 1),
        ({}, [], 0),
        ({"fingerprint": "other"}, [{"id": "op_1"}], 0),
        ({"expected_version": "7"}, [{"id": "op_1"}], 0),
    ],
)
def test_only_the_same_request_executes_the_holder_of_a_business_key(cluster, slot, fields, own, runs):
    cluster.on(CLAIM, operation("queued", outcome="reused", key="holder", **fields))
    cluster.on("GET /v1/operations?key=holder", {"items": own})
    cluster.on(READ, operation(**CHARGED))
    assert (slot.call(), slot.runs) == ("charged", runs)
    assert claimed_keys(cluster) == [KEY] + ["holder"] * runs


def test_an_abandoned_holder_of_a_business_key_is_preempted_after_a_ttl(cluster, slot):
    holder = operation("queued", outcome="reused", fingerprint="other")
    cluster.on(CLAIM, holder, operation("queued"))
    cluster.on(READ, holder)
    assert slot.call() == "charged"
    assert (cluster.writes, cluster.clock.elapsed_s) == ([CLAIM, PREEMPT, CLAIM, START, COMPLETE], 1)
