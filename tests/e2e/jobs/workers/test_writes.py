"""The one write of a step, and the evidence that confirms it."""

from contextlib import suppress
from functools import partial
from unittest.mock import Mock

import pytest
import ringfence
from ringfence import AlreadyWritten, OutcomeUnknown, StepError, WriteRejected

from harness.gateway import DROP, Reply
from harness.ports import reserve_port
from leases.python_client.support import approve

from .driver import Crash, mistake
from .marks import gateway_only, guard_only, with_reads
from .sdks import needs
from .shop import INVALID


def test_only_one_write_of_a_step_is_made(order, lease):
    def with_own_key():
        with suppress(StepError):
            order.send(lease, "keyed", headers={"Idempotency-Key": "a-key-of-the-callers-own"})

    with mistake("give each write"):
        lease.step("twice", lambda: [order.write(lease, "first") for _ in range(2)])
    with mistake("its own key"):
        lease.step("keyed", with_own_key)
    assert order.effects == ["first"]


@needs("unnamed write")
def test_write_needs_a_step_of_its_own_job(shop, new_order, order, lease):
    with mistake(r"lease\.step\(.*lease\.resume\(\)"):
        order.send(lease, "unnamed")
    with (other := new_order(shop)).take() as foreign, mistake("another run"):
        lease.step("foreign", lambda: other.write(foreign, "foreign"))
    assert order.effects == other.effects == []


@pytest.mark.matrix_except("guard-python", "explicit-rust")
def test_step_finishes_only_if_its_write_is_confirmed(shop, order, lease):

    def ignore_errors(text=""):
        with suppress(OutcomeUnknown):
            order.send(lease, "ship", text)

    with pytest.raises(WriteRejected) as raised:
        lease.step("ship", ignore_errors, INVALID)
    response = raised.value.response
    assert (response.status_code, response.json()) == (400, {"error": "the text is invalid"})
    for reply in (DROP, Reply(504)):
        shop.front.script(reply)
        with pytest.raises(OutcomeUnknown):
            lease.step("ship", ignore_errors)
    shop.front.script(shop.lose_response)
    lease.step("ship", ignore_errors)
    lease.finish()
    assert order.effects == ["ship"]


@pytest.mark.matrix_except("guard-*")
def test_function_can_correct_and_retry_its_write(shop, order, lease):

    def ship():
        assert order.send(lease, "ship", INVALID).status_code == 400
        shop.front.script(shop.lose_response)
        with pytest.raises(OutcomeUnknown):
            order.send(lease, "ship", "first")
        with pytest.raises(AlreadyWritten) as raised:
            order.send(lease, "ship", "second")
        return raised.value.response.json()["id"]

    number = lease.step("ship", ship)
    assert order.rows == {number: "ship first"}


@pytest.mark.matrix_except("*-True")
@pytest.mark.parametrize("has_arrived", [True, False])
def test_other_write_cannot_stand_in_for_an_unknown_one(shop, order, lease, has_arrived):
    def pay():
        shop.front.script(shop.lose_response if has_arrived else DROP)
        with suppress(OutcomeUnknown):
            order.send(lease, "pay")
        order.send(lease, "log")

    with pytest.raises(OutcomeUnknown):
        lease.step("pay", pay)
    assert order.effects == ["pay"] * has_arrived


@pytest.mark.matrix_except("guard-*")
def test_retry_can_pass_the_key_of_its_step(shop, order, lease):
    def pay():
        shop.front.script(shop.lose_response)
        with pytest.raises(OutcomeUnknown):
            order.send(lease, "pay")
        headers = {"Idempotency-Key": shop.front.writes[0].headers["Idempotency-Key"]}
        return order.send(lease, "pay", headers=headers).headers["Idempotency-Replayed"]

    assert lease.step("pay", pay) == "true" and order.effects == ["pay"]


@pytest.mark.matrix_except("rust-*")
@gateway_only
def test_step_can_write_elsewhere_after_a_gateway_has_sent_nothing(shop, order, lease):
    def pay():
        shop.front.script(Reply(503, {"error": "no_leader"}, {"Ringfence-Error": "no_leader"}))
        assert order.send(lease, "card").status_code == 503
        order.write(lease, "wallet")

    lease.step("pay", pay)
    lease.finish()
    assert order.effects == ["wallet"]


@gateway_only
def test_gateways_internal_error_lets_no_other_write_stand_in(shop, order, lease):
    def pay():
        shop.front.script(Reply(500, {"error": "internal"}, {"Ringfence-Error": "internal"}))
        assert order.send(lease, "card").status_code == 500
        with pytest.raises(OutcomeUnknown):
            order.send(lease, "wallet")
        order.write(lease, "card")

    lease.step("pay", pay)
    assert order.effects == ["card"]


@pytest.mark.matrix
@guard_only
def test_spent_key_is_replaced_once(shop, order, lease):
    spent = Reply(
        422,
        {"error": "fingerprint_conflict", "state": "failed"},
        {"Content-Type": "application/problem+json"},
    )
    shop.front.script(spent, spent)
    with pytest.raises(WriteRejected):
        lease.step("ship", lambda: order.send(lease, "ship").status_code)
    shop.front.script(spent)
    order.step(lease, "ship")
    assert len({each.headers["Idempotency-Key"] for each in shop.front.writes}) == 4 and order.effects == [
        "ship"
    ]


@guard_only
def test_write_that_could_not_connect_is_not_done(order, lease):
    order.url = f"http://127.0.0.1:{reserve_port()}"
    with pytest.raises(OutcomeUnknown):
        order.step(lease, "ship")
    assert order.outcomes == ["not_done"]


@guard_only
@with_reads
def test_reads_and_previews_are_not_recorded(order, lease, upstream):
    lease.send("guard", "GET", upstream.url)
    lease.send("guard", "POST", upstream.url, headers={"Ringfence-Preview": "true"})
    assert len(upstream.requests) == 2 and order.outcomes == []


@pytest.mark.matrix_except("guard-*", "explicit-rust")
def test_write_stays_in_the_write_set(shop, order, lease):
    order.url += "-other"
    with pytest.raises(ringfence.Forbidden if shop.via == "gateway" else WriteRejected):
        lease.step("ship", lambda: order.send(lease, "ship").status_code)
    assert shop.rows(f"{order.name}-other") == {}


@pytest.mark.matrix_except("typescript-*")
@with_reads
@gateway_only
def test_gateway_reads_are_free(shop, order, lease):
    def ask():
        return lease.send("gateway", "POST", f"{shop.front.url}/model", {}, read=True).json()["text"]

    def ask_again():
        shop.front.script(DROP)
        with pytest.raises(OutcomeUnknown):
            ask()
        return ask()

    assert ask() == lease.step("ask", ask_again) == "hello"
    lease.step("comment", lambda: [order.write(lease, "comment", ask()), ask()])
    with pytest.raises(WriteRejected):
        lease.step("ship", lambda: [order.send(lease, "ship", INVALID).status_code, ask()])
    assert order.effects == ["comment hello"]


@pytest.mark.matrix_except("python-*")
@gateway_only
def test_reworded_request_replaces_one_that_awaits_approval(tenant, approver, order, lease):
    tenant.set_rules({"scope": order.resource, "approval": "per_operation"})
    texts = iter(["first", "second", "second"])

    def ship():
        order.send(lease, "ship", next(texts))

    for _ in range(2):
        with pytest.raises(WriteRejected):
            lease.step("ship", ship)
    assert len(list(approver.approvals(state="pending"))) == 1
    approve(approver)
    lease.step("ship", ship)
    assert order.effects == ["ship second"]


@gateway_only
def test_reworded_request_does_not_replace_one_of_unknown_outcome(shop, order, lease):
    shop.upstream.script(lambda request: shop.serve(request) and DROP)
    for text in ("first", "second"):
        with pytest.raises(OutcomeUnknown, match="op resolve"):
            lease.step("ship", lambda text=text: order.send(lease, "ship", text).status_code)
    assert order.effects == ["ship first"]


@pytest.mark.matrix_except("typescript-*")
@guard_only
@needs("once")
def test_run_once_call_is_the_one_write_of_its_step(order):
    def pay():
        return lease.once(order.resource, order.name, lambda: order.write(lease, "pay"), 5)

    def decline(slot, error, amount):
        with suppress(error):
            lease.once(order.resource, slot, Mock(side_effect=error("declined")), amount)

    with suppress(Crash), order.take() as lease:
        with mistake(r"lease\.step"):
            pay()
        with pytest.raises(WriteRejected):
            lease.step("fail", partial(decline, f"other-{order.name}", ringfence.Failed, 5))
        for amount in (5, 500):
            with pytest.raises(WriteRejected):
                lease.step("pay", partial(decline, order.name, ringfence.NoEffect, amount))
        with mistake("already made a write"):
            lease.step("pay", lambda: [pay(), order.write(lease, "log")])
        raise Crash
    with order.take() as lease:
        assert {lease.step("pay", pay): "pay"} == order.rows
        with pytest.raises(StepError, match="already used"):
            lease.step("again", pay)
