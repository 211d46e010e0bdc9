"""A retry with a new key repeats a write, and a new write with an old key is lost."""

from dataclasses import replace

import pytest

from ringfence import InvalidRequest
from ringfence._keys.route import Part
from ringfence._keys.write_keys import Identity, Outcome, WriteKeys

POST = Identity("POST", "/orders", "body", operation="", tenant=(), route=())
PUT = replace(POST, method="PUT")


@pytest.fixture
def keys():
    return WriteKeys()


def begin(keys, identity=POST, lease="lease_1"):
    return keys.begin(identity, lease)[0]


def send(keys, outcome, identity=POST, lease="lease_1"):
    write = begin(keys, identity, lease)
    keys.settle(write, outcome)
    return write


def assert_ambiguous(keys, lost, identity=POST, lease="lease_1"):
    with pytest.raises(InvalidRequest) as raised:
        begin(keys, identity, lease)
    error = raised.value
    assert (error.code, error.key, error.in_doubt) == ("idempotency_key_missing", lost.key, True)


@pytest.mark.parametrize("outcome", Outcome)
def test_an_equal_request_keeps_the_key_until_a_response_settles_it(keys, outcome):
    first = send(keys, outcome)
    second, is_retry = keys.begin(POST, "lease_1")
    is_unsettled = outcome in (Outcome.UNKNOWN, Outcome.PENDING)
    assert (second.key == first.key, second.is_retry, is_retry) == (is_unsettled,) * 3


def test_concurrent_equal_requests_are_separate_writes(keys):
    assert begin(keys).key != begin(keys).key


def test_a_settled_retry_frees_the_request(keys):
    lost = send(keys, Outcome.UNKNOWN)
    assert send(keys, Outcome.UNKNOWN).key == send(keys, Outcome.RECORDED).key == lost.key
    assert begin(keys).key != lost.key


@pytest.mark.parametrize(
    "change",
    [{"content": "other"}, {"target": "/mail"}, {"method": "PUT"}, {"tenant": (Part("x-tenant", "b"),)}],
)
def test_a_different_request_is_not_a_retry(keys, change):
    lost = send(keys, Outcome.UNKNOWN)
    assert send(keys, Outcome.RECORDED, replace(POST, **change)).key != lost.key
    assert begin(keys).key == lost.key


def test_an_equal_request_is_ambiguous_while_a_later_write_may_have_applied(keys):
    lost = send(keys, Outcome.UNKNOWN)
    for overtaken in [keys.overtake(), keys.overtake()]:
        assert_ambiguous(keys, lost)
        keys.retract(overtaken)
    assert begin(keys).key == lost.key


def test_an_equal_request_is_ambiguous_under_another_lease_or_route(keys):
    lost = send(keys, Outcome.UNKNOWN)
    assert_ambiguous(keys, lost, lease="lease_2")
    assert_ambiguous(keys, lost, replace(POST, route=(Part("x-store", "b"),)))


@pytest.mark.parametrize(
    ("outcome", "identity"), [(Outcome.PENDING, POST), (Outcome.UNKNOWN, replace(POST, operation="once-1"))]
)
def test_a_pending_or_run_once_write_keeps_its_key_under_another_lease(keys, outcome, identity):
    assert send(keys, outcome, identity).key == begin(keys, identity, "lease_2").key


@pytest.mark.parametrize(("outcome", "is_retry"), [(Outcome.RECORDED, False), (Outcome.REJECTED, True)])
def test_an_overwritten_update_is_sent_again_as_a_new_write(keys, outcome, is_retry):
    lost = send(keys, Outcome.UNKNOWN, PUT)
    send(keys, outcome, replace(PUT, content="other"))
    assert (begin(keys, PUT).key == lost.key) is is_retry


def test_a_request_that_still_has_its_key_continues_its_write(keys):
    lost = send(keys, Outcome.UNKNOWN)
    assert keys.resume("other") is None
    keys.settle(keys.resume(lost.key), Outcome.RECORDED)
    assert begin(keys).key != lost.key


def test_a_post_does_not_overwrite_a_lost_update(keys):
    lost = send(keys, Outcome.UNKNOWN, PUT)
    send(keys, Outcome.RECORDED)
    assert begin(keys, PUT).key == lost.key


def test_a_retry_among_several_lost_updates_takes_its_own_key(keys):
    other = replace(PUT, content="other")
    first, second = begin(keys, PUT), begin(keys, other)
    for write in (first, second):
        keys.settle(write, Outcome.UNKNOWN)
    assert begin(keys, other).key == second.key != first.key


def test_a_resumed_request_that_is_lost_again_can_be_retried(keys):
    lost = send(keys, Outcome.UNKNOWN)
    keys.settle(keys.resume(lost.key), Outcome.UNKNOWN)
    assert begin(keys).id is lost.id


def test_only_the_oldest_write_beyond_the_limit_is_evicted(keys, monkeypatch):
    monkeypatch.setattr("ringfence._keys.write_keys.MAX_UNSETTLED", 2)
    lost = [send(keys, Outcome.UNKNOWN, replace(POST, content=each)) for each in "abc"]
    assert [bool(keys.resume(each.key)) for each in lost] == [False, True, True]
