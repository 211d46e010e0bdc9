"""Mistakes that could skip or repeat a write, their remedies, and the advice that a worker gets."""

import re
from contextlib import suppress
from itertools import product

import pytest
from ringfence import AlreadyWritten, LeaseLost, OutcomeUnknown, WriteRejected

from harness.api import HTTP
from harness.gateway import DROP

from .driver import Crash
from .marks import gateway_only, guard_in_ci, guard_only
from .sdks import needs
from .shop import INVALID


# After a later crash the step is replayed, so it sends no card.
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


@guard_only
def test_fallback_in_another_step_is_advised_against(order, driver):
    with suppress(Crash), order.take() as lease:
        with pytest.raises(WriteRejected, match="fallback inside the same step"):
            lease.step("card", lambda: order.send(lease, "card", INVALID).status_code)
        order.step(lease, "wallet")
        raise Crash
    with order.take() as lease:
        order.step(lease, "card")
    assert "fallback" in driver.log


@needs("reads")
@guard_in_ci
def test_step_without_a_request_or_a_result_warns_once(shop, order, driver):
    def interrupted():
        order.write(lease, "reserve")
        raise Crash

    with order.take() as lease:
        with suppress(Crash):
            lease.step("reserve", interrupted)
        lease.step("reserve", lambda: None)
        lease.step("compute", lambda: 0)
        lease.step("read", lambda: lease.send(shop.via, "GET", order.url).close())
        lease.step("write", lambda: order.send(lease, "write").close())
        for name in ("pay", "ship"):
            lease.step(name, lambda: HTTP.post(f"{order.url}/pay", json={"text": ""}).close())
    [warning] = [each for each in driver.log.splitlines() if "finished without a write" in each]
    assert "'pay'" in warning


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


@gateway_only
@needs("error details")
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
@needs("error details")
def test_replaced_worker_is_told_to_stop(order):
    first = order.take(attempt=1)
    with order.take(attempt=2), pytest.raises(LeaseLost, match="stop this attempt"):
        first.finish()
