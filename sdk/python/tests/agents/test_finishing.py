"""Whether a job may finish. sdk/typescript/test/agents.test.js reads the same vectors."""

import pytest

from ringfence._common.dual import block
from ringfence.agents import Unfinished
from ringfence.agents._checks.conflicts import Conflicts, PositionConflict
from ringfence.agents._checks.decisions import AttemptState
from ringfence.agents._checks.finishing import Finishing
from ringfence.agents._common.calls import Ending
from ringfence.agents._conversation.positions import Positions
from ringfence.agents._conversation.versions import Versions, tag
from ringfence.agents._execution import texts as _texts
from ringfence.agents._history.table import (
    Request,
    Row,
    awaited_approvals,
    request_of,
    reread_receipt,
    row_of,
)

from ..support import vectors
from .histories import call_of, ledger_of

DISMISS = {"all": lambda _: True}
POSITION = f"{'a' * 20}.{1:013}"


def cases(name):
    return pytest.mark.parametrize("case", vectors(name), ids=lambda case: case["name"])


def name_of(call):
    return call.arguments.strip('"')


def describe(call):
    return [name_of(call), call.state, *map(name_of, call.later_writes)]


async def subjects_of(record):
    return record.subjects


def refusal_of(finishing, ledger, rows, dismiss=None, ending=None):
    try:
        finishing.check(ledger, rows, ending or Ending(), dismiss)
    except Unfinished as error:
        return error
    return None


def state_of(case, ledger):
    records, state = {each.step: each for each in ledger.records}, AttemptState()
    state.told |= {Row(records[step], told).receipt for step, told in case.get("told", {}).items()}
    state.told |= {reread_receipt(records[step]) for step in case.get("read", ())}
    for name in case.get("held", ()):
        state.note_held(call_of(name))
    state.waiting = {(call.id, call.digest): call for call in map(call_of, case.get("waiting", ()))}
    for name in case.get("started", ()):
        state.note_start(call_of(name))
    return state


@cases("finishing")
def test_the_calls_that_block_a_job(case):
    ledger = ledger_of(case)
    requests = {operation: Request(**each) for operation, each in case.get("requests", {}).items()}
    rows = [row_of(each, requests) for each in ledger.open_calls()]
    assert {each.record.step: each.state for each in rows} == case["states"]
    if "parts" in case:
        assert [list(each.record.parts) for each in rows] == case["parts"]
    assert case.get("notice", "") in _texts.hold([], {}, rows, Versions())

    finishing = Finishing(state_of(case, ledger), Conflicts())
    error = refusal_of(finishing, ledger, rows, DISMISS.get(case.get("dismiss")))
    assert [name_of(each) for each in (error.calls if error else ())] == case["blocking"]
    assert (error.approvals if error else []) == case["approvals"]
    assert case.get("advice", "") in str(error)
    if "details" in case:
        assert [[each.status, each.approval] for each in error.calls] == case["details"]
    if "unapplied" in case:
        unapplied = block(finishing.unapplied(ledger, rows, subjects_of))
        assert list(map(describe, unapplied)) == case["unapplied"]


@cases("approval-states")
def test_the_state_of_a_request_for_approval(case):
    approval = "apr_1" if case["state"] == "pending" else None
    assert request_of(case["operation"], case.get("approval")) == Request(case["state"], approval)


def conflict(name="a", resource="doc/1", label="failure=stale;at=pin"):
    reply = f"{name}#0;{label};on={tag(resource)}"
    tool = {"name": "save", "reply": reply}
    return {"name": name, "arguments": name, "outcome": "not_done", "called_in": 1, "tool": tool}


def direct_reads(resources):
    return Positions("job", [f"p,shop,{POSITION}", *(f"p,shop,{POSITION},{each}" for each in resources)])


@cases("conflicts")
def test_the_reads_that_clear_a_conflict(case):
    ledger, conflicts = ledger_of({"attempt": case.get("attempt", 1), "history": [conflict()]}), Conflicts()
    if earlier := case.get("earlier"):
        history = [conflict(label=earlier["label"]), conflict("b", "doc/9")]
        conflicts.note_earlier(ledger_of({"attempt": earlier["attempt"], "history": history}))
    conflicts.note_open(ledger)
    [record] = ledger.records
    if "resources" in case:
        named = PositionConflict(case["resources"], case.get("unread_service"))
        conflicts.note_positions(record, named, direct_reads(case.get("seen", ())))

    finishing, blocks = Finishing(AttemptState(), conflicts), []
    for resources in case["reads"]:
        conflicts.note_read(set(map(tag, resources)), direct_reads(resources))
        blocks.append(bool(refusal_of(finishing, ledger, [row_of(record, {})])))
    assert blocks == case["blocks"]


def test_a_read_clears_only_its_own_conflict():
    ledger, conflicts = (
        ledger_of({"attempt": 1, "history": [conflict(), conflict("b", "doc/2")]}),
        Conflicts(),
    )
    conflicts.note_open(ledger)
    conflicts.note_read({tag("doc/1")}, Positions("job"))
    error = refusal_of(
        Finishing(AttemptState(), conflicts), ledger, [row_of(each, {}) for each in ledger.records]
    )
    assert list(map(name_of, error.calls)) == ["b"]


def test_a_notice_counts_only_once_the_model_has_replied_to_it():
    ledger = ledger_of({"attempt": 2, "history": [conflict()]})
    [row] = rows = [row_of(each, {}) for each in ledger.records]
    told = Finishing(AttemptState(told={row.receipt}), Conflicts())
    assert refusal_of(told, ledger, rows, ending=Ending(unanswered=[row.receipt]))
    assert not refusal_of(Finishing(AttemptState(), Conflicts()), ledger, rows, ending=Ending([row.receipt]))


def test_a_job_pauses_only_if_approvals_alone_block_it():
    [record] = ledger_of({"attempt": 1, "history": [conflict()]}).records
    pending = Row(record, "pending", ("apr_1",))
    assert awaited_approvals([pending]) == ["apr_1"]
    assert awaited_approvals([pending, Row(record, "unknown", ("apr_2",))]) == []
    assert awaited_approvals([pending, Row(record, "pending")]) == []
