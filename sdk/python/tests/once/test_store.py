"""An intent store prevents a second effect when the cluster has forgotten the first."""

import pytest

from ringfence import Conflict, Error, Gone, LeaseLost, NoEffect, OutcomeUnknown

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
    SUCCESSOR_KEY,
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
    with pytest.raises(Conflict, match="not through this cluster and principal"):
        slot.call()
    assert cluster.writes == [CLAIM, CANCEL]

    cluster.on(READ, operation("unknown"))
    assert (slot.call(), slot.runs) == ("charged", 0)


def test_a_record_of_release_0_1_1_is_not_the_result_of_an_unknown_command(cluster, slot, store):
    def start_beside_an_old_process():
        store.create("charge/order-1", "ending", CHARGED)
        return operation("running")

    cluster.on(START, start_beside_an_old_process)
    with pytest.raises(Conflict, match="not through this cluster and principal"):
        slot.call()

    cluster.on(CLAIM, problem(410, "key_retired"))
    with pytest.raises(Gone):
        slot.call()
    assert COMPLETE not in cluster.writes


def test_a_resolved_result_outlasts_the_clusters_retention(cluster, slot):
    slot.records().begin(operation("running"), "earlier")
    cluster.on(CLAIM, operation(**CHARGED), problem(410, "key_retired"))
    assert (slot.call(), slot.call(), slot.runs) == ("charged", "charged", 0)


def test_each_slot_and_cluster_keeps_its_own_key(slot, store):
    first, second = slot.records("first").key, slot.records("second").key
    assert store.key("charge/order-1") == first != second
    assert (slot.records("first").key, slot.records("second").key) == (first, second)


def test_a_second_cluster_keeps_its_records_after_those_of_the_first_are_pruned(slot, store):
    slot.call()
    slot.request["command"] = {"cents": 200}
    second = slot.records("second")
    assert store.prune(0) == 1
    assert slot.records("second").key == second.key
    assert not second.begin(operation("running"), "attempt").started
    assert slot.records("second").history(None).started


def test_only_one_of_two_clusters_starts_the_same_command(slot):
    first, second = slot.records("first"), slot.records("second")
    assert not first.begin(operation("running"), "one").started
    with pytest.raises(Conflict, match="another cluster"):
        second.begin(operation("running"), "other")


def test_the_loser_of_a_race_to_start_sees_the_winner(slot, store, monkeypatch):
    winner, loser = slot.records(), slot.records()

    def create_too_late(*args):
        patch.undo()
        winner.begin(operation("running"), "winner")
        winner.end(operation("running"), CHARGED)
        return store._create(*args)

    with monkeypatch.context() as patch:
        patch.setattr(store, "_create", create_too_late)
        history = loser.begin(operation("running"), "loser")
    assert (history.started, history.ending) == (True, CHARGED)
    assert store.read("charge/order-1", "started") is True


def test_an_attempt_does_not_begin_on_another_tenants_records(slot):
    slot.call()
    with pytest.raises(Conflict, match="tenant"):
        slot.records().begin(operation("running", tenant="other"), "attempt")


def test_a_stored_result_is_replayed_but_not_reported_for_a_canceled_operation(cluster, slot):
    slot.call()
    cluster.requests.clear()

    cluster.on(CLAIM, operation("canceled"))
    cluster.on(f"GET /v1/operations?key={SUCCESSOR_KEY}", {"items": []})
    assert (slot.call(), slot.runs, cluster.writes) == ("charged", 1, [CLAIM])
