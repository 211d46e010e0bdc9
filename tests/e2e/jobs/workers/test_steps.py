"""Named steps: what a retry replays, what it runs again, and what it must not do."""

import re
from contextlib import suppress

import httpx
import pytest
import ringfence
from ringfence import LeaseLost, OutcomeUnknown, StepError

from harness.gateway import DROP, Reply

from .driver import Crash, mistake
from .marks import guard_in_ci, guard_only
from .shop import INVALID


@pytest.mark.matrix
@guard_in_ci
def test_retry_sets_another_status(order):
    for last in ("failed", "done"):
        with suppress(Crash), order.take() as lease:
            for status in ("running", last):
                lease.step(status, order.write, lease, "status", status, "PUT")
            if last == "failed":
                raise Crash
    assert order.effects == ["status running", "status failed", "status done"]


@pytest.mark.matrix_except("typescript-*")
@guard_in_ci
def test_retry_adds_a_write_before_an_earlier_one(order):
    for names in (["ann"], ["bob", "ann"]):
        with suppress(Crash), order.take() as lease:
            ids = {lease.step(name, order.write, lease, "comment", name): f"comment {name}" for name in names}
            raise Crash
    assert order.rows == ids and len(order.shop.front.writes) == 2


@pytest.mark.matrix_except(
    "guard-python-False-*=late", "guard-typescript-True-*=delayed", "explicit-rust-True-*=delayed"
)
@pytest.mark.parametrize("retry", ["refund?reason=late", "refund?reason=delayed", "credit"])
@pytest.mark.parametrize("has_arrived", [True, False])
def test_reworded_retry_has_one_effect_and_learns_its_id(shop, order, retry, has_arrived):
    shop.script_writes(shop.lose_response if has_arrived else DROP)
    with pytest.raises(OutcomeUnknown), order.take() as lease:
        lease.step("refund", lambda: order.write(lease, "refund?reason=late"))
    with order.take() as lease:
        number = lease.step("refund", lambda: order.write(lease, retry))
    assert list(order.rows) == [number]


@pytest.mark.matrix_except(
    "guard-python-is delayed", "guard-rust-loses its response", "explicit-typescript-loses its response"
)
@pytest.mark.parametrize("release", ["is confirmed", "loses its response", "is delayed"])
def test_retry_reserves_again_only_after_a_release(shop, order, release):
    with suppress(Crash, OutcomeUnknown), order.take() as lease:
        order.step(lease, "reserve")
        shop.front.script(
            {"loses its response": shop.lose_response, "is delayed": DROP}.get(release, shop.forward)
        )
        order.step(lease, "release", undoes="reserve")
        raise Crash
    with order.take() as lease:
        order.step(lease, "reserve")
        shop.forward(shop.front.writes[1])
        order.step(lease, "ship")
    assert order.effects == ["reserve", *([] if release == "is delayed" else ["release", "reserve"]), "ship"]


@pytest.mark.matrix
@guard_in_ci
def test_read_and_write_in_one_step_count_down_once(order):
    def count_down():
        order.write(lease, "stock", str(10 - len(order.rows) - 1), "PUT")
        if lease.attempt == 1:
            raise Crash

    for _ in range(2):
        with suppress(Crash), order.take() as lease:
            lease.step("count-down", count_down)
    assert order.effects == ["stock 9"] and order.job["state"] == "finished"


@pytest.mark.matrix_except("typescript-*")
@guard_only
def test_unknown_undo_blocks_its_original_and_the_finish(shop, order):
    lease = order.take()
    order.step(lease, "reserve")
    shop.front.script(DROP)
    with pytest.raises(OutcomeUnknown):
        order.step(lease, "release", undoes="reserve")
    with pytest.raises(OutcomeUnknown, match="release"):
        order.step(lease, "reserve")
    with pytest.raises(OutcomeUnknown, match="release"):
        lease.finish()


@pytest.mark.matrix_except("explicit-rust")
def test_undo_runs_only_if_its_original_took_effect(shop, order):
    with order.take() as lease:
        with pytest.raises(StepError, match="no step"):
            order.step(lease, "release", undoes="reserve")
        with pytest.raises(httpx.HTTPStatusError):
            lease.step("reserve", order.write, lease, "reserve", INVALID)
        assert order.step(lease, "release", undoes="reserve") is None

        shop.front.script(shop.lose_response)
        with pytest.raises(OutcomeUnknown):
            order.step(lease, "reserve")
        assert order.step(lease, "release", undoes="reserve")
    assert order.effects == ["reserve", "release"]


@pytest.mark.matrix
@guard_only
def test_delayed_undo_that_arrives_lets_its_original_run_again(shop, order, lease):
    order.step(lease, "reserve")
    shop.front.script(DROP)
    with pytest.raises(OutcomeUnknown):
        order.step(lease, "release", undoes="reserve")
    shop.forward(shop.front.writes[-1])
    order.step(lease, "reserve")
    assert order.effects == ["reserve", "release", "reserve"]


@guard_only
def test_result_is_replayed_only_for_the_same_arguments(order, driver):
    with suppress(Crash), order.take() as lease:
        lease.step("plan", lambda _: {"items": [1]}, {"a": 1, "b": 2}, rerunnable=True)
        lease.step("nothing", lambda: None, rerunnable=True)
        raise Crash
    with order.take() as lease:
        with pytest.raises(StepError, match="other arguments"):
            lease.step("plan", pytest.fail, {"a": 1, "b": 3})
        assert lease.step("plan", pytest.fail, {"b": 2, "a": 1}) == {"items": [1]}
        assert lease.step("nothing", pytest.fail) is None
    assert "replayed" in driver.log


@guard_only
def test_invalid_name_is_rejected_before_the_function_runs(lease):
    for name in ("", " ", "a\n", "é" * 129):
        with pytest.raises((StepError, ringfence.InvalidRequest)) as raised:
            lease.step(name, pytest.fail)
        assert raised.value.code == "invalid_field"
    assert lease.step("é" * 128, lambda: 1, rerunnable=True) == 1


@guard_only
def test_step_cannot_be_nested(order, lease):
    with mistake("inside"):
        lease.step("outer", order.step, lease, "inner")
    assert order.effects == []


@pytest.mark.matrix_except("typescript-*")
@guard_only
def test_large_or_secret_result_is_rejected_and_the_step_can_run_again(tenant, shop, order, lease):
    order.step(lease, "ship")
    grant = shop.front.writes[0].headers["Ringfence-Grant"]
    credentials = [lease.env()["RINGFENCE_TOKEN"], tenant.orchestrator.token]
    for result in ("x" * 32767, {"echo": grant}, *credentials):
        with mistake("result"):
            lease.step("result", lambda result=result: result, rerunnable=True)
    assert len(lease.step("result", lambda: "x" * 32766, rerunnable=True)) == 32766


@guard_only
def test_full_history_stops_a_new_step_but_not_the_attempt(order, relay):
    full = Reply(422, {"error": "limit_exceeded", "category": "busy", "status": 422, "field": "step"})
    relay.before = lambda request: full if b'"begin"' in request.body else None
    with (
        order.take(url=relay.url) as lease,
        pytest.raises(ringfence.Error, match="limit"),
    ):
        order.step(lease, "ship")
    assert order.effects == []


@pytest.mark.matrix
@guard_only
def test_finish_warns_of_a_step_that_was_left_out(order, driver):
    with suppress(Crash), order.take() as lease:
        for action in ("reserve", "release"):
            order.step(lease, action)
        raise Crash
    with order.take() as lease:
        order.step(lease, "reserve")
    [warning] = re.findall(".*did not call.*", driver.log)
    assert "release" in warning


@pytest.mark.matrix_except("python-after-end-guard", "typescript-after-send-guard", "rust-before-send-guard")
@guard_only
@pytest.mark.parametrize("event", ["begin", "send", "end"])
@pytest.mark.parametrize("side", ["before", "after"])
def test_failure_of_the_cluster_is_never_taken_for_a_mistake(order, relay, event, side):
    # Only a step that is in the history starts with a request of its own.
    if event == "begin":
        with suppress(ZeroDivisionError), order.take() as lease:
            lease.step("ship", lambda: 1 / 0)
    failures = iter([Reply(500)])
    setattr(
        relay, side, lambda request: next(failures, None) if f'"{event}"'.encode() in request.body else None
    )
    with suppress(LeaseLost), order.take(url=relay.url) as lease:
        try:
            order.step(lease, "ship")
        except ringfence.Error as error:
            assert isinstance(error, OutcomeUnknown)
            order.step(lease, "ship")
    with suppress(ringfence.AssignmentFinished), order.take() as lease:
        order.step(lease, "ship")
    assert order.effects == ["ship"] and not list(failures)
