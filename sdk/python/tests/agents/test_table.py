"""The table of `finish`. sdk/typescript/test/client/finishing.js reads the same vectors."""

import pytest

from ringfence._job.records import Entry
from ringfence.agents._ledger import Ledger
from ringfence.agents._table import Request, Row, awaited_approvals, blocks, reread_receipt, row_of

from ..support import vectors

CASES = vectors("finishing")


def ledger_of(case):
    history = [
        Entry.parse(each | {"number": n, "order": n, "key": ""}) for n, each in enumerate(case["history"], 1)
    ]
    return Ledger("job", case["attempt"], history, allows_unapplied=True)


@pytest.mark.parametrize("case", CASES, ids=lambda case: case["name"])
def test_the_table_matches_the_vectors(case):
    ledger = ledger_of(case)
    records = {each.step: each for each in ledger.records}
    receipts = [Row(records[step], state).receipt for step, state in case.get("told", {}).items()]
    receipts += [reread_receipt(records[step]) for step in case.get("read", ())]

    requests = {operation: Request(**each) for operation, each in case.get("requests", {}).items()}
    rows = [row_of(each, requests) for each in ledger.open_calls()]
    blocking = [each for each in rows if blocks(each, ledger, receipts)]
    assert {each.record.step: each.state for each in rows} == case["states"]
    assert [each.record.step for each in blocking] == case["blocking"]
    assert awaited_approvals(blocking) == case["approvals"]


def test_a_read_clears_only_its_own_conflict():
    stale = {"outcome": "not_done", "called_in": 1, "is_stale": True}
    history = [
        stale | {"name": each, "arguments": each, "tool": {"name": "save", "reply": f"{each}#0"}}
        for each in "ab"
    ]
    ledger = ledger_of({"attempt": 1, "history": history})
    receipts = [reread_receipt(ledger.records[0])]
    assert [blocks(row_of(each, {}), ledger, receipts) for each in ledger.records] == [False, True]


def test_a_job_pauses_only_if_approvals_alone_block_it():
    [record] = ledger_of(CASES[0]).records
    pending = Row(record, "pending", ("apr_1",))
    assert awaited_approvals([pending]) == ["apr_1"]
    assert awaited_approvals([pending, Row(record, "unknown", ("apr_2",))]) == []
    assert awaited_approvals([pending, Row(record, "pending")]) == []
