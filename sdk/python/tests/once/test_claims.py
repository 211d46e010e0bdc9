"""A call finds the one operation that can have its slot's effect."""

from contextlib import suppress
from types import SimpleNamespace

import pytest

from ringfence import ApprovalDenied, ApprovalPending, Busy, Conflict, OutcomeUnknown, Stale
from ringfence._common.dual import block
from ringfence._once.intent import Intent, derive_key
from ringfence._once.upgrade import first_key
from ringfence.fingerprint import fingerprint

from ..support import RUN_TOKEN, problem
from .slot import (
    APPROVAL,
    CANCEL,
    CHARGED,
    CLAIM,
    COMPLETE,
    KEY,
    PREEMPT,
    READ,
    START,
    SUCCESSOR_KEY,
    operation,
)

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


def use_imported_slot(cluster, state, cents=100, **fields):
    command = {"digest": fingerprint("", "orders/1", "charge", {"cents": cents})}
    cluster.on(CLAIM, problem(409, "fingerprint_conflict", operation="op_1", state=state))
    cluster.on(READ, operation(state, action="import_slot", fingerprint="other", command=command, **fields))


def test_an_imported_slot_replays_only_its_own_command(cluster, slot):
    use_imported_slot(cluster, **CHARGED)
    assert slot.call() == "charged"
    use_imported_slot(cluster, cents=200, **CHARGED)
    with pytest.raises(Conflict, match="other arguments"):
        slot.call()
    assert slot.runs == 0


@pytest.mark.parametrize("state", ["queued", "running", "unknown", "canceled"])
@pytest.mark.parametrize(("cents", "raised"), [(100, OutcomeUnknown), (200, Conflict)])
def test_an_imported_slot_without_an_ending_never_runs(cluster, slot, state, cents, raised):
    slot.configure(idempotent=True)
    use_imported_slot(cluster, state, cents)
    with pytest.raises(raised):
        slot.call()
    assert cluster.writes == [CLAIM]


@pytest.mark.parametrize(
    ("found", "slot_name"),
    [
        ({"items": [{"action": "import_slot"}]}, "Color.RED"),
        (problem(410, "key_retired"), "Color.RED"),
        ({"items": [{"action": "charge"}]}, "red"),
        ({"items": []}, "red"),
    ],
)
def test_an_enum_keeps_the_text_of_its_store_only_in_an_imported_slot(cluster, slot, found, slot_name):
    cluster.on(f"GET /v1/operations?key={derive_key('charge', 'Color.RED')}", found)
    intent = Intent(slot.options, "red", slot.request, print, None, stored_slot="Color.RED")
    assert block(first_key(cluster.session, intent)) == derive_key("charge", slot_name)


@pytest.mark.parametrize("refusal", [problem(403, "forbidden"), problem(410, "key_retired")])
def test_a_slot_that_is_retired_or_another_principals_fails(cluster, slot, refusal):
    cluster.on(CLAIM, refusal)
    with pytest.raises(type(refusal)) as raised:
        slot.call()
    assert (raised.value.code, cluster.writes) == (refusal.code, [CLAIM])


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


def test_the_function_runs_only_after_its_approval(cluster, slot):
    shown = []
    slot.configure(approval_wait=0, on_approval=shown.append)
    cluster.on(CLAIM, operation("awaiting_approval", approval="apr_1"))
    cluster.on(APPROVAL, {"state": "pending"})
    with pytest.raises(ApprovalPending):
        slot.call()
    assert (shown, cluster.writes) == ([{"state": "pending"}], [CLAIM])

    cluster.on(APPROVAL, {"state": "approved"})
    cluster.on(READ, operation("queued"))
    assert (slot.call(), slot.runs) == ("charged", 1)


def test_an_approval_that_expires_during_the_call_is_not_requested_again(cluster, slot):
    slot.join_job()
    cluster.on(CLAIM, operation("awaiting_approval", approval="apr_1"))
    cluster.on(APPROVAL, {"state": "pending"}, {"state": "expired"})
    cluster.on(READ, operation("canceled", approval="apr_1", cancel_reason="approval_expired"))
    cluster.on(FIND_SUCCESSOR, {"items": []})
    with pytest.raises(Stale):
        slot.call()
    assert cluster.writes == [CLAIM]


@pytest.mark.parametrize(("decision", "runs"), [("denied", 0), ("expired", 1)])
def test_a_business_key_is_claimed_again_unless_its_holder_was_denied(cluster, slot, decision, runs):
    cluster.on(
        CLAIM, operation("awaiting_approval", outcome="reused", fingerprint="other"), operation("queued")
    )
    cluster.on(READ, operation("canceled", approval="apr_1"))
    cluster.on(APPROVAL, {"state": decision})
    with suppress(ApprovalDenied):
        slot.call()
    assert slot.runs == runs


def test_a_running_holder_of_a_business_key_is_not_preempted(cluster, slot):
    cluster.on(CLAIM, operation("running", outcome="reused", fingerprint="other"))
    cluster.on(READ, operation("running"))
    with pytest.raises(Busy):
        slot.call()
    assert cluster.writes == [CLAIM]


def test_a_conditional_call_does_not_execute_an_unconditional_holder(cluster, slot):
    slot.request["expected_version"] = "7"
    cluster.on(CLAIM, operation("queued", outcome="reused"))
    cluster.on(READ, operation(**CHARGED))
    assert (slot.call(), slot.runs) == ("charged", 0)


def test_a_preempted_call_gets_the_result_of_the_new_holder_only(cluster, slot):
    slot.request["business_key"] = "invoice"
    listing = "GET /v1/operations?business_key=invoice&resource=orders%2F1"
    others = [operation("canceled"), operation("succeeded", action="refund")]
    cluster.on(CLAIM, operation("canceled"))
    cluster.on(FIND_SUCCESSOR, {"items": []})
    cluster.on(listing, {"items": others})
    with pytest.raises(Conflict, match="was canceled"):
        slot.call()

    cluster.on(listing, {"items": [*others, operation(**CHARGED, id="op_2", fingerprint="other")]})
    assert (slot.call(), slot.runs) == ("charged", 0)


def test_a_step_records_the_key_before_the_claim(cluster, slot, monkeypatch):
    announced = []

    async def announce(session, key):
        announced.append((session.token, key, cluster.writes))

    monkeypatch.setattr("ringfence._once.claim.current_step", lambda: SimpleNamespace(announce=announce))
    slot.call()
    assert announced == [(RUN_TOKEN, KEY, [])]


def test_a_preempted_call_does_not_preempt_in_return(cluster, slot):
    slot.request["business_key"] = "invoice"
    holder = operation("queued", id="op_2", fingerprint="other")
    cluster.on(CLAIM, operation("canceled"))
    cluster.on(FIND_SUCCESSOR, {"items": []})
    cluster.on("GET /v1/operations?business_key=invoice&resource=orders%2F1", {"items": [holder]})
    cluster.on("GET /v1/operations/op_2", holder)
    with pytest.raises(Busy):
        slot.call()
    assert cluster.writes == [CLAIM]


@pytest.mark.parametrize(
    "refusal",
    [
        problem(409, "invalid_transition"),
        problem(409, "write_set_conflict"),
        problem(409, "already_held"),
        problem(403, "forbidden"),
        problem(404, "not_found"),
    ],
)
def test_a_call_that_cannot_preempt_waits_for_the_holder(cluster, slot, refusal):
    holder = operation("queued", outcome="reused", fingerprint="other")
    cluster.on(CLAIM, holder)
    cluster.on(READ, lambda: operation(**CHARGED) if cluster.sent(PREEMPT) else holder)
    cluster.on(PREEMPT, refusal)
    assert (slot.call(), slot.runs) == ("charged", 0)
    assert [each.body for each in cluster.sent(PREEMPT)] == [{"lease": "lease_1"}]


def test_the_same_request_asks_again_for_the_approval_of_a_business_keys_holder(cluster, slot):
    holder = operation("awaiting_approval", outcome="reused", key="holder", approval="apr_1")
    cluster.on(CLAIM, holder, operation("queued"))
    cluster.on("GET /v1/operations?key=holder", {"items": [holder]})
    assert (slot.call(), claimed_keys(cluster)) == ("charged", [KEY, "holder"])
