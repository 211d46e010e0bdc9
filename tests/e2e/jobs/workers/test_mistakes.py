"""Mistakes that could skip or repeat a write, their remedies, and the advice that a worker gets."""

import re
from contextlib import suppress
from itertools import product

import pytest
from ringfence import AlreadyWritten, LeaseLost, NoEffect, OutcomeUnknown, StepError, WriteRejected

from harness.gateway import DROP, Reply

from .driver import Crash
from .marks import gateway_only, guard_in_ci, guard_only, with_reads
from .sdks import needs
from .shop import INVALID


# After a later crash the step is replayed, so it sends no card.
@pytest.mark.matrix_except(
    "python-guard-lost response-", "typescript-guard-lost response-invalid", "rust-guard-crash-"
)
@pytest.mark.parametrize(
    ("fault", "retried_card"), [("later crash", ""), *product(["crash", "lost response"], ["", INVALID])]
)
@guard_in_ci
def test_fallback_inside_a_step_pays_once(shop, order, fault, retried_card):
    def pay():
        with suppress(AlreadyWritten):
            if order.send(lease, "card", INVALID if lease.attempt == 1 else retried_card).is_client_error:
                if fault == "lost response":
                    shop.front.script(shop.lose_response)
                order.send(lease, "wallet").raise_for_status()
                if fault == "crash":
                    raise Crash

    with suppress(Crash, OutcomeUnknown), order.take() as lease:
        lease.step("pay", pay)
        raise Crash
    with order.take() as lease:
        lease.step("pay", pay)
    assert order.effects == ["wallet"]


def pay_by_card(order, lease, text=""):
    return lease.step("card", lambda: order.send(lease, "card", text).status_code)


@pytest.mark.matrix_except("guard-typescript", "explicit-rust")
def test_refusal_before_a_fallback_is_replayed_until_a_person_resolves_it(shop, order):
    with suppress(Crash), order.take() as lease:
        with pytest.raises(WriteRejected):
            pay_by_card(order, lease, INVALID)
        order.step(lease, "wallet")
        raise Crash

    for _ in range(2):
        with suppress(Crash), order.take() as lease:
            with pytest.raises(WriteRejected) as raised:
                lease.step("card", pytest.fail)
            assert "400" in str(raised.value)
            assert raised.value.response.status_code == 400 and "job resolve" in str(raised.value)
            order.step(lease, "wallet")
            raise Crash
    assert order.effects == ["wallet"] and len(shop.front.writes) == 2

    order.resolve("card", "--again")
    with order.take() as lease:
        assert pay_by_card(order, lease) == 201


@pytest.mark.matrix_except("python-no later write-guard")
@guard_only
@pytest.mark.parametrize("case", ["throttled", "stale", "undone", "no later write", "called again later"])
def test_other_refusals_are_retried(shop, order, case):
    with suppress(Crash), order.take() as lease:
        order.step(lease, "reserve")
        shop.front.script(Reply({"throttled": 429, "stale": 412}.get(case, 402)))
        with pytest.raises(WriteRejected):
            pay_by_card(order, lease)
        if case != "no later write":
            order.step(lease, "wallet")
        if case == "undone":
            order.step(lease, "refund", undoes="wallet")
        raise Crash

    with order.take() as lease:
        if case == "called again later":
            order.step(lease, "wallet")
        assert pay_by_card(order, lease) == 201


@pytest.mark.matrix
@needs("once")
@guard_only
def test_run_once_function_without_effect_does_not_run_again_after_its_fallback(order):
    def decline():
        raise NoEffect

    with suppress(Crash), order.take() as lease:
        with pytest.raises(NoEffect):
            lease.step("card", lambda: lease.once(order.resource, order.name, decline))
        order.step(lease, "wallet")
        raise Crash
    with order.take() as lease, pytest.raises(WriteRejected, match="has written since"):
        lease.step("card", pytest.fail)


def crash():
    raise Crash


@guard_only
@pytest.mark.matrix_except("*---done-*")
@pytest.mark.parametrize("remedy", ["--done", "--again", "rerunnable"])
def test_step_without_a_request_is_unknown_until_it_is_resolved_or_rerunnable(order, remedy):
    mails = []
    for error in (StepError, OutcomeUnknown):
        with pytest.raises(error, match="job resolve"), order.take() as lease:
            lease.step("mail", lambda: mails.append("sent"))
    assert len(mails) == 1 and order.job["attention"]["cause"] == "unknown_write"

    if remedy != "rerunnable":
        order.resolve("mail", remedy)
    with order.take() as lease:
        function = (
            (lambda: order.write(lease, "mail")) if remedy == "--again" else lambda: mails.append("sent")
        )
        lease.step("mail", function, rerunnable=remedy == "rerunnable")
    assert (len(mails), order.job["state"]) == (2 if remedy == "rerunnable" else 1, "finished")


@guard_only
@pytest.mark.matrix
def test_step_without_a_request_is_unknown_even_after_a_rejected_write(order, lease):
    with pytest.raises(WriteRejected):
        pay_by_card(order, lease, INVALID)
    with pytest.raises(StepError, match="neither read nor written"):
        lease.step("card", lambda: None)
    with pytest.raises(OutcomeUnknown):
        lease.step("card", pytest.fail)


@guard_only
def test_success_at_a_route_without_a_guard_is_recorded_at_once_and_not_sent_again(order, upstream):
    def send():
        return lease.send("guard", "POST", upstream.url).status_code

    def interrupted():
        assert (send(), order.outcomes) == (201, ["done"])
        raise Crash

    def retried():
        with pytest.raises(AlreadyWritten):
            send()

    upstream.script(Reply(201))
    with suppress(Crash), order.take() as lease:
        lease.step("log", interrupted)
    # The route has got a guard since, which has no record of the write.
    upstream.script(Reply(200, {"records": {}, "fenced": True}, {"Ringfence-Outcome": "lookup"}))
    with order.take() as lease:
        lease.step("log", retried)
    assert len(upstream.writes) == 1 and order.job["state"] == "finished"


@pytest.mark.matrix_except("rust-*")
@with_reads
@guard_in_ci
def test_step_that_reads_or_writes_through_the_sdk_or_is_rerunnable_finishes(shop, order):
    def interrupted():
        order.write(lease, "reserve")
        raise Crash

    with order.take() as lease:
        # A step can fail before its write, as when its model is down.
        with suppress(Crash):
            lease.step("pay", crash)
        order.step(lease, "pay")

        with suppress(Crash):
            lease.step("reserve", interrupted)
        lease.step("reserve", lambda: None)
        assert lease.step("compute", lambda: 0, rerunnable=True) == 0
        lease.step("read", lambda: lease.send(shop.via, "GET", order.url).close())
    assert order.effects == ["pay", "reserve"] and order.job["state"] == "finished"


@pytest.mark.matrix
@guard_only
@pytest.mark.parametrize(
    ("kept", "redone", "missing"),
    [(0, "reserve", {"pay"}), (0, "pay", {"reserve"}), (1, "pay", {"release", "reserve"})],
)
def test_redo_warns_only_of_writes_that_are_still_missing(shop, order, driver, kept, redone, missing):
    with order.take() as lease:
        order.step(lease, "reserve")
        order.step(lease, "release", undoes="reserve")
        order.step(lease, "reserve")
        order.step(lease, "pay")
    keys = [entry["key"] for entry in order.job["history"]]
    with shop.pool.connection() as db:
        db.execute("DELETE FROM ringfence.operations WHERE key = ANY(%s)", [keys[kept:]])

    order.assign(redo=True)
    with order.take() as lease:
        order.step(lease, redone)
    assert set(re.findall(r"step '(\w+)'.* was lost in a restore", driver.log)) == missing


@pytest.mark.matrix
@gateway_only
def test_advice_for_an_unknown_write_starts_with_what_helps(shop, order):
    def pay():
        with suppress(OutcomeUnknown):
            order.send(lease, "pay")

    with suppress(Crash), order.take() as lease:
        for server, advice in ((shop.front, "; call the step again"), (shop.upstream, "; check.*op resolve")):
            server.script(DROP)
            with pytest.raises(OutcomeUnknown, match=advice):
                lease.step("pay", pay)
        raise Crash


@guard_only
def test_replaced_worker_is_told_to_stop(order):
    first = order.take(attempt=1)
    with order.take(attempt=2), pytest.raises(LeaseLost, match="stop this attempt"):
        first.finish()
