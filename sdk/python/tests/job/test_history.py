"""The history from which a resumed job decides what is left to write."""

import pickle
from types import SimpleNamespace
from typing import Any

import httpx
import pytest

from ringfence._common.dual import block
from ringfence._job.history import history_of
from ringfence._job.lookup import GuardRecord
from ringfence._job.records import Entry, JobRecord
from ringfence._job.responses import stored_responses
from ringfence._values.encoding import Encoder

from ..support import URL, problem


def entry(number, outcome="done", **fields):
    return Entry(number, f"key-{number}", outcome, target=f"POST {URL}", attempt=1, **fields)


def responses_of(cluster, write, record):
    async def find(session, entries, responses):
        return [(each, record if responses else None) for each in entries]

    return block(stored_responses(cluster.session, SimpleNamespace(find=find), [write]))


def test_the_text_has_each_write_with_its_outcome():
    entries = [
        entry(1, name="charge", resource="orders/1"),
        Entry(2, "key-2", "done", name="a step without a write"),
        entry(3, "unknown"),
        entry(4, undone_by=6),
        entry(5, "not_done"),
    ]
    history = history_of(JobRecord(entries, True, False, None), {1: httpx.Response(201, text="a\nb")})
    assert str(history).splitlines() == [
        "Writes of this job so far:",
        f'1. "charge" POST {URL} on orders/1 (attempt 1): done; response: "a\\nb"',
        f"3. POST {URL} (attempt 1): unknown; it may have taken effect, so check before you repeat it",
        f"4. POST {URL} (attempt 1): done, and then undone by write 6",
        f"5. POST {URL} (attempt 1): not done",
        "The job may have made other writes that were not recorded. Check before you repeat any.",
    ]


def test_a_history_keeps_its_stored_name():
    history = history_of(JobRecord([entry(1)], False, False, None), {})
    assert Encoder().encode(history, Any, "")["$python"] == "ringfence._strict.history.History"
    assert Encoder().encode(history.writes[0], Any, "")["$python"] == "ringfence._strict.history.HistoryWrite"
    assert pickle.loads(pickle.dumps(history)) == history


@pytest.mark.parametrize(
    ("record", "stored"),
    [
        (GuardRecord("succeeded", 201, [["link", "a"], ["link", "b"]], "b2s="), None),
        (None, {"headers": {"link": ["a", "b"]}, "text": "ok"}),
        (None, {"headers": {"link": "a, b"}, "base64": "b2s="}),
    ],
)
def test_a_stored_response_is_rebuilt(cluster, record, stored):
    cluster.on("GET /v1/operations/op_1", {"result": {"status": 201, "body": stored}})
    rebuilt = responses_of(cluster, entry(1, operation=stored and "op_1"), record)[1].raise_for_status()
    assert (rebuilt.status_code, rebuilt.headers["link"], rebuilt.text, rebuilt.url) == (
        201,
        "a, b",
        "ok",
        URL,
    )


@pytest.mark.parametrize(
    "reply",
    [
        {},
        {"result": {"body": {"text": "a function's result"}}},
        {"result": {"status": 200, "body": {}}},
        problem(403, "forbidden"),
        problem(404, "not_found"),
        problem(410, "key_retired"),
    ],
)
def test_no_response_is_made_up(cluster, reply):
    cluster.on("GET /v1/operations/op_1", reply)
    assert responses_of(cluster, entry(1, operation="op_1"), GuardRecord("succeeded", 201, [], None)) == {}
