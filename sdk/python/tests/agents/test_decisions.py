"""What becomes of a call. sdk/typescript/test/agents.test.js reads the same vectors."""

import httpx
import pytest

from ringfence.agents import _texts
from ringfence.agents._decisions import AttemptState, Decision, Roles, decide_write, unknown_write
from ringfence.agents._failures import kind_of
from ringfence.agents._versions import Versions

from ..support import vectors
from .histories import call_of, ledger_of

ROLES = Roles(reads=[], delegates=[], guarded=["save", "add"])


@pytest.mark.parametrize("case", vectors("tool-calls"), ids=lambda case: case["name"])
def test_the_decision_about_a_writing_call(case):
    seen = ledger_of(case, case.get("seen_in", "job")).records
    call = call_of(
        **case["call"], receipts=[each.receipt for each in seen if each.step in case.get("seen", ())]
    )
    state = AttemptState(without_effect=set(case.get("without_effect", ())))

    decision = decide_write(ledger_of(case), call, ROLES, state)
    if case["decision"] == "resolve":
        assert not isinstance(decision, Decision) and "ringfence job resolve" in str(decision)
    else:
        assert (decision.action, decision.record and decision.record.step) == (
            case["decision"],
            case.get("step"),
        )


@pytest.mark.parametrize("case", vectors("write-failures"), ids=lambda case: case["name"])
def test_the_kind_of_a_failed_write(case):
    response = httpx.Response(case["status"], headers=case.get("headers"), json=case.get("problem"))
    assert kind_of(response, case.get("is_gateway", False)) == case["kind"]


@pytest.mark.parametrize(
    ("operation", "attempt", "needs_person"), [(None, 1, False), (None, 2, True), ("op_1", 1, True)]
)
def test_a_retry_is_advised_only_if_its_lookup_can_settle_the_write(operation, attempt, needs_person):
    entry = {"name": "a", "arguments": "a", "outcome": "unknown", "target": "PUT http://shop/1"}
    entry |= {"attempt": 1, "operation": operation, "tool": {"name": "save"}}
    ledger, state = ledger_of({"attempt": attempt, "history": [entry]}), AttemptState()
    state.note_unknown(ledger)
    advice = str(unknown_write(ledger, ledger.unknown[0], state))
    assert ("job resolve" in advice, "retry the job" in advice) == (needs_person, not needs_person)


def test_a_hold_has_a_limited_size():
    entry = {"arguments": "a", "outcome": "done", "is_finished": True, "tool": {"name": "add"}}
    ledger = ledger_of({"attempt": 1, "history": [entry | {"name": f"{n}{'é' * 2000}"} for n in range(12)]})
    text = _texts.hold(ledger.records, {}, [], Versions())
    assert text.count("\n- add") == 12 and len(text.encode()) < 30_000
