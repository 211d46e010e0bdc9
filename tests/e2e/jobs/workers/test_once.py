"""A run-once function whose write a guard rejects is treated like a plain step."""

from contextlib import suppress

import httpx
import pytest
from ringfence import Error, OutcomeUnknown, WriteRejected

from harness.gateway import DROP, Reply
from harness.selection import in_ci

from .marks import guard_only
from .sdks import needs
from .shop import INVALID

pytestmark = [guard_only, needs("once")]


def in_once(order, lease, function, *args, **options):
    return lease.step(
        "save", lambda *_: lease.once(order.resource, order.name, function, *args, **options), *args
    )


class Signup:
    """A function that sends a mail past the SDK, and then creates a note unless that exists."""

    def __init__(self, order):
        self.order, self.mails = order, 0
        order.shop.insert_note(order.name, "first")

    def attempt(self, condition=None, **options):
        def sign_up():
            self.mails += 1
            url, headers = f"{order.shop.front.url}/notes/{order.name}", condition or {"If-None-Match": "*"}
            status = lease.send("guard", "PUT", url, {"text": "job"}, headers).status_code
            return "exists" if status == 412 else "saved"

        order = self.order
        with order.take() as lease:
            return in_once(order, lease, sign_up, condition, **options)


@pytest.mark.parametrize("condition", in_ci([None, {"If-Match": '"7"'}], None), ids=str)
def test_function_that_accepts_its_rejection_finishes(order, condition):
    signup = Signup(order)
    assert signup.attempt(condition, accept=[412]) == "exists"
    assert signup.mails == 1 and order.job["state"] == "finished"


@pytest.mark.matrix_except("*-typescript")
def test_function_that_has_found_its_object_waits_for_the_declaration_and_runs_once(order):
    signup = Signup(order)
    for accept in (None, None, [404]):
        with pytest.raises(WriteRejected, match=r"accept(=|: )\[412\]") as raised:
            signup.attempt(accept=accept)
        assert raised.value.response.status_code == 412 and signup.mails == 1

    assert signup.attempt(accept=[412]) == "exists"
    assert signup.mails == 1 and order.job["state"] == "finished"


@pytest.mark.matrix
def test_creation_that_has_lost_a_race_is_drafted_again(shop, order):
    def attempt():
        def draft():
            return {"If-Match": shop.note_of(order.name)[1]["ETag"]} if order.rows else {"If-None-Match": "*"}

        def save():
            return lease.send(
                "guard", "PUT", f"{shop.front.url}/notes/{order.name}", {"text": "job"}, condition
            ).text

        with order.take() as lease:
            condition = lease.step("draft", draft, rerunnable=True)
            if not order.rows:
                shop.insert_note(order.name, "first")
            in_once(order, lease, save, condition)

    with pytest.raises(WriteRejected):
        attempt()
    attempt()
    assert order.effects == ["note first", "note job"]


@pytest.mark.matrix
def test_accept_must_list_rejections(order, lease):
    with pytest.raises(Error, match="must list statuses"):
        in_once(order, lease, pytest.fail, accept=[503])


@pytest.mark.matrix_except("raises-guard-python")
@pytest.mark.parametrize("error", [WriteRejected, httpx.HTTPStatusError], ids=["returns", "raises"])
def test_stale_write_is_not_done_and_its_draft_runs_again(shop, order, error):
    def draft():
        return lease.step("draft", lambda: shop.note_of(order.name)[1]["ETag"], rerunnable=True)

    def save():
        url = f"{shop.front.url}/notes/{order.name}"
        response = lease.send("guard", "PUT", url, {"text": "job"}, {"If-Match": version})
        return (response if error is WriteRejected else response.raise_for_status()).text

    shop.insert_note(order.name, "first")
    with pytest.raises(error) as raised, order.take() as lease:
        version = draft()
        shop.insert_note(order.name, "edited")
        in_once(order, lease, save, version)
    assert raised.value.response.status_code == 412 and order.outcomes == ["not_done"] * 2

    with order.take() as lease:
        version = draft()
        in_once(order, lease, save, version)
    assert order.effects == ["note first", "note edited", "note job"]


@pytest.mark.matrix
def test_rejected_write_of_a_resumed_attempt_can_be_corrected(order, lease):
    lease.resume()
    with pytest.raises(WriteRejected):
        lease.once(order.resource, order.name, lambda: order.send(lease, "pay", INVALID).text)
    lease.once(order.resource, order.name, lambda: order.send(lease, "pay").text)
    assert order.effects == ["pay"]


@pytest.mark.matrix
def test_spent_key_is_replaced_in_the_next_call(shop, order, lease):
    problem = {"error": "fingerprint_conflict", "state": "failed"}
    shop.front.script(Reply(422, problem, {"Content-Type": "application/problem+json"}))
    with pytest.raises(WriteRejected):
        in_once(order, lease, lambda: order.send(lease, "pay").text)
    in_once(order, lease, lambda: order.send(lease, "pay").text)
    assert len({each.headers["Idempotency-Key"] for each in shop.front.writes}) == 2


@pytest.mark.matrix_except("write-*")
@pytest.mark.parametrize("other", ["write", "lost write", "nested call"])
def test_function_with_another_effect_does_not_run_again(new_order, shop, upstream, other):
    def pay():
        if other == "nested call":
            lease.once(order.resource + "/log", f"log-{order.name}", lambda: 1)
        else:
            upstream.script(DROP if other == "lost write" else Reply(200))
            with suppress(OutcomeUnknown):
                lease.send("guard", "POST", upstream.url)
        return order.send(lease, "pay", INVALID).status_code

    order = new_order(shop, scope=lambda resource: f"{resource}/**")
    lease = order.take()
    lease.resume()
    assert [lease.once(order.resource, order.name, each) for each in (pay, pytest.fail)] == [400, 400]
