"""An intent store prevents a second effect when the cluster has forgotten the first."""

import pytest

from ringfence import Conflict, Error, LeaseLost, NoEffect, OutcomeUnknown

from ..support import problem
from .slot import (
    CANCEL,
    CHARGED,
    CLAIM,
    COMPLETE,
    KEYS,
    MARK_UNKNOWN,
    READ,
    REQUEUE,
    START,
    operation,
    raising,
)

pytestmark = pytest.mark.usefixtures("store")


@pytest.mark.parametrize(
    ("claimed", "writes"),
    [
        (operation("queued"), [CLAIM, START, COMPLETE]),
        (operation("unknown"), [CLAIM, COMPLETE]),
        (operation("succeeded"), [CLAIM]),
        (problem(410, "key_retired"), [CLAIM]),
    ],
)
def test_a_stored_result_is_replayed(cluster, slot, claimed, writes):
    slot.call()
    [first] = cluster.sent(CLAIM)
    cluster.requests.clear()

    cluster.on(CLAIM, claimed)
    assert (slot.call(), slot.runs) == ("charged", 1)
    assert cluster.writes == writes
    assert first.key and cluster.sent(CLAIM) == [first]


@pytest.mark.parametrize(
    ("reply", "is_started"),
    [({}, False), (OutcomeUnknown("lost"), False), (problem(409, "invalid_transition"), True)],
)
def test_a_refused_requeue_restores_the_record_of_the_start(cluster, slot, reply, is_started):
    cluster.on(REQUEUE, reply)
    with pytest.raises(NoEffect):
        slot.call(raising(NoEffect()))
    assert slot.records().history(None).started is is_started
    assert (MARK_UNKNOWN in cluster.writes) == isinstance(reply, Error)


def test_a_requeue_keeps_the_record_of_an_earlier_attempt(cluster, slot):
    slot.configure(idempotent=True)
    slot.records().begin(operation("running"), "earlier")
    cluster.on(START, lambda: slot.lease.hold.end("revoked") or operation("running"))
    with pytest.raises(LeaseLost):
        slot.call()
    assert cluster.writes == [CLAIM, START, REQUEUE]
    assert slot.records().history(None).started


@pytest.mark.parametrize(
    ("route", "reply"), [(KEYS, {"cluster": "second"}), (CLAIM, operation("queued", tenant="other"))]
)
def test_the_same_command_does_not_run_through_another_cluster_or_tenant(cluster, slot, route, reply):
    slot.call()
    cluster.on(route, reply)
    with pytest.raises(Conflict) as raised:
        slot.call()
    assert (raised.value.code, slot.runs) == ("store_mismatch", 1)


def test_other_arguments_get_neither_a_run_nor_the_stored_result(slot):
    slot.call()
    slot.request["command"] = {"cents": 200}
    with pytest.raises(Conflict, match="other arguments"):
        slot.call()
    assert slot.runs == 1


def test_a_record_of_release_0_1_1_is_trusted_only_for_a_started_operation(cluster, slot, store):
    store.create("charge/order-1", "started", True)
    store.create("charge/order-1", "ending", CHARGED)
    cluster.on(READ, operation("queued"))
    with pytest.raises(Conflict, match="started by release"):
        slot.call()
    assert cluster.writes == [CLAIM, CANCEL]

    cluster.on(READ, operation("unknown"))
    assert (slot.call(), slot.runs) == ("charged", 0)
