"""What becomes of a call. sdk/typescript/test/agents.test.js reads the same vectors."""

import httpx
import pytest

from ringfence.agents._checks.decisions import AttemptState, Decision, Roles, decide_write, unknown_write
from ringfence.agents._common.failures import kind_of
from ringfence.agents._conversation.versions import Versions
from ringfence.agents._execution import texts as _texts
from ringfence.agents._history.ledger import read_receipt, read_windows

from ..support import vectors
from .histories import call_of, ledger_of


@pytest.mark.parametrize("case", vectors("tool-calls"), ids=lambda case: case["name"])
def test_the_decision_about_a_writing_call(case):
    earlier = case | {"history": case.get("seen_history", case["history"])}
    seen = ledger_of(earlier, case.get("seen_in", "job")).records
    call = call_of(
        **case["call"], receipts=[each.receipt for each in seen if each.step in case.get("seen", ())]
    )
    state = AttemptState(without_effect=set(case.get("without_effect", ())))
    roles = Roles(reads=[], delegates=[], guarded=case.get("guarded", ["save", "add"]))

    if "may_delegate" in case:
        assert ledger_of(case).has_seen_writes(call, is_delegation=True) == case["may_delegate"]

    decision = decide_write(ledger_of(case), call, roles, state)
    if case["decision"] == "resolve":
        assert not isinstance(decision, Decision) and "ringfence job resolve" in str(decision)
    else:
        assert (decision.action, decision.record and decision.record.step) == (
            case["decision"],
            case.get("step"),
        )


def test_a_tool_writes_unless_it_has_another_role():
    roles = Roles(reads=["get"], delegates=["ask"], guarded=False)
    assert list(filter(roles.writes, ["get", "ask", "save"])) == ["save"]


def test_a_call_that_runs_again_must_declare_again_that_it_had_no_effect():
    state = AttemptState(without_effect={"a#0", "b#0"})
    state.note_start(call_of("a", "a#0"))
    assert state.without_effect == {"b#0"}


def test_a_conversation_has_only_its_own_read_windows():
    own = [read_receipt("job", "", 10, 11), read_receipt("job", "", 2, 3)]
    others = [read_receipt("job", "billing/", 4, 5), read_receipt("another job", "", 6, 7)]
    assert read_windows("job", call_of("a", receipts=own + others)) == [(2, 3), (10, 11)]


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
