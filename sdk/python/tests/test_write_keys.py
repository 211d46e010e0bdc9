"""A retry with a new key repeats a write, and a new write with an old key is lost."""

import json
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import httpx
import pytest

from ringfence import InvalidRequest
from ringfence._keys.route import Part
from ringfence._keys.write_keys import MAX_UNSETTLED, Identity, WriteKeys
from ringfence._request.exchange import KEY, Exchange, key_of
from ringfence._request.redirects import RedirectTrace

from .support import URL, response_from, vectors

POST = Identity("POST", "/orders", "body", operation="", tenant=(), route=())
PUT = replace(POST, method="PUT")


@pytest.fixture
def keys():
    return WriteKeys()


def begin(keys, identity=POST, lease="lease_1"):
    return keys.begin(identity, lease)[0]


def send(keys, outcome, identity=POST, lease="lease_1"):
    write = begin(keys, identity, lease)
    keys.settle(write, "free" if outcome == "done" else outcome, is_done=outcome == "done")
    return write


def assert_ambiguous(keys, lost, identity=POST, lease="lease_1"):
    with pytest.raises(InvalidRequest) as raised:
        begin(keys, identity, lease)
    error = raised.value
    assert (error.code, error.key, error.in_doubt) == ("idempotency_key_missing", lost.key, True)


def test_concurrent_equal_requests_are_separate_writes(keys):
    assert begin(keys).key != begin(keys).key


@pytest.mark.parametrize(
    "change",
    [{"content": "other"}, {"target": "/mail"}, {"method": "PUT"}, {"tenant": (Part("x-tenant", "b"),)}],
)
def test_a_different_request_is_not_a_retry(keys, change):
    lost = send(keys, "open")
    assert send(keys, "done", replace(POST, **change)).key != lost.key
    assert begin(keys).key == lost.key


def test_an_equal_request_is_ambiguous_under_another_lease_or_route(keys):
    lost = send(keys, "open")
    assert_ambiguous(keys, lost, lease="lease_2")
    assert_ambiguous(keys, lost, replace(POST, route=(Part("x-store", "b"),)))


@pytest.mark.parametrize(
    ("outcome", "identity"), [("pending", POST), ("open", replace(POST, operation="once-1"))]
)
def test_a_pending_or_run_once_write_keeps_its_key_under_another_lease(keys, outcome, identity):
    assert send(keys, outcome, identity).key == begin(keys, identity, "lease_2").key


@pytest.mark.parametrize(("outcome", "is_retry"), [("done", False), ("free", True)])
def test_an_overwritten_update_is_sent_again_as_a_new_write(keys, outcome, is_retry):
    lost = send(keys, "open", PUT)
    send(keys, outcome, replace(PUT, content="other"))
    assert (begin(keys, PUT).key == lost.key) is is_retry


def test_a_request_that_still_has_its_key_continues_its_write(keys):
    lost = send(keys, "open")
    assert keys.resume("other") is None
    keys.settle(keys.resume(lost.key), "free")
    assert begin(keys).key != lost.key


def test_a_post_does_not_overwrite_a_lost_update(keys):
    lost = send(keys, "open", PUT)
    send(keys, "done")
    assert begin(keys, PUT).key == lost.key


def test_a_retry_among_several_lost_updates_takes_its_own_key(keys):
    other = replace(PUT, content="other")
    first, second = begin(keys, PUT), begin(keys, other)
    for write in (first, second):
        keys.settle(write, "open")
    assert begin(keys, other).key == second.key != first.key


def test_a_resumed_request_that_is_lost_again_can_be_retried(keys):
    lost = send(keys, "open")
    keys.settle(keys.resume(lost.key), "open")
    assert begin(keys).id is lost.id


def test_the_limit_is_that_of_the_other_clients():
    vector = json.loads((Path(__file__).parents[2] / "vectors/write-keys.json").read_bytes())
    assert vector["limit"] == MAX_UNSETTLED


def exchange_with(keys, request, write):
    trace = request.extensions["trace"] = RedirectTrace(request).blocking
    with suppress(httpx.TransportError), (exchange := Exchange(keys, request, write.get("lease", "A"))):
        exchange.add_key(request)
        if (gets := write["gets"]) == "lost":
            raise httpx.ReadError("lost")
        if gets == "unsent":
            trace("connection.connect_tcp.failed", {})
            raise httpx.ConnectError("unsent")
        received = response_from(
            {"status": gets} if isinstance(gets, int) else {"status": 409, "body": {"error": gets}}
        )
        received.request = request
        exchange.settle(received)


@pytest.mark.parametrize("case", vectors("write-keys"), ids=lambda case: case["name"])
def test_a_sequence_has_the_keys_of_the_other_clients(keys, case, monkeypatch, caplog):
    monkeypatch.setattr("ringfence._keys.write_keys.MAX_UNSETTLED", case.get("limit", MAX_UNSETTLED))
    seen = []
    for write in case["writes"]:
        headers = {KEY: seen[write["given"] - 1]} if "given" in write else {}
        request = httpx.Request(case.get("method", "POST"), URL, json=write["body"], headers=headers)
        if "refused" in write:
            with pytest.raises(InvalidRequest) as raised:
                exchange_with(keys, request, write)
            assert raised.value.key == seen[write["refused"] - 1]
            continue

        exchange_with(keys, request, write)
        seen = list(dict.fromkeys([*seen, key_of(request)]))
        assert seen.index(key_of(request)) + 1 == write["key"], write
    assert [number for number, key in enumerate(seen, 1) if key in caplog.text] == case.get("evicted", [])
