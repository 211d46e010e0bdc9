"""The calls that a finished job stores. sdk/typescript/test/agents.test.js reads the same vectors."""

import pytest

from ringfence.agents import ToolCall, UnappliedCall
from ringfence.agents._history.undone import undone_work

from ..support import vectors


def expand(calls):
    """A text can be a character, its count and an ending. `times` repeats a call."""
    for call in calls:
        fields = {"tool": "save", "arguments": "{}", "state": "held"} | call
        times = fields.pop("times", 1)
        texts = {name: each[0] * each[1] + each[2] for name, each in fields.items() if isinstance(each, list)}
        yield from [fields | texts] * times


def call_of(later=False, **fields):
    return UnappliedCall(conversation="", later_writes=(ToolCall("save", "{}", ""),) * later, **fields)


@pytest.mark.parametrize("case", vectors("undone-work"), ids=lambda case: case["name"])
def test_the_calls_that_a_job_stores(case):
    calls = [call_of(**each) for each in expand(case["calls"])]
    expected = {"unapplied_calls": list(expand(case["stored"])), "unapplied_count": case.get("count")}
    assert undone_work(calls, lambda call: call.tool == "private") == (expected if calls else {})
