"""After `env`, a gateway write of any client with the attempt's credential belongs to the running step."""

from uuid import uuid4

import pytest
from ringfence import OutcomeUnknown, StepError, WriteRejected

from harness.api import HTTP
from harness.gateway import DROP
from harness.selection import in_ci

from .shop import INVALID

pytestmark = pytest.mark.parametrize("kind", in_ci(["explicit", "transparent"], "transparent"))


@pytest.fixture
def ship(order):
    """Write as a client that chooses a new key each time, and does not raise for an error."""

    def ship(lease, text=""):
        headers = {
            "Authorization": f"Bearer {lease.env()['RINGFENCE_TOKEN']}",
            "Idempotency-Key": uuid4().hex,
        }
        return HTTP.post(f"{order.url}/ship", json={"text": text}, headers=headers).status_code

    return ship


@pytest.mark.matrix_except("rust-*")
def test_write_is_replayed_when_its_step_runs_again(order, ship):
    with pytest.raises(ZeroDivisionError), order.take() as lease:
        lease.step("ship", lambda: ship(lease) / 0)
    with order.take() as lease:
        assert ship(lease) == 403
        assert lease.step("ship", ship, lease) == 201
    assert order.effects == ["ship"]


@pytest.mark.matrix_except("python-*")
def test_step_does_not_finish_if_its_client_ignores_a_failure(shop, order, lease, ship):
    with pytest.raises(WriteRejected):
        lease.step("ship", ship, lease, INVALID)
    with pytest.raises(WriteRejected):
        lease.step("ship", lambda: [ship(lease, "first"), ship(lease, "second")])
    assert lease.step("ship", lambda: ship(lease, "first")) == 201

    shop.upstream.script(DROP)
    with pytest.raises(OutcomeUnknown):
        lease.step("lost", ship, lease)
    assert order.effects == ["ship first"]


@pytest.mark.matrix_except("typescript-*")
def test_write_that_the_sdk_refuses_is_not_adopted(order, lease):
    lease.env()
    with pytest.raises(StepError):
        lease.step("keyed", lambda: order.write(lease, "ship", headers={"Idempotency-Key": uuid4().hex}))
    order.step(lease, "pay")
    assert order.effects == ["pay"]


def test_step_does_not_finish_after_a_write_outside_the_write_set(order, lease, ship):
    order.url += "-other"
    with pytest.raises(WriteRejected):
        lease.step("ship", ship, lease)


@pytest.mark.matrix_except("python-*")
def test_attempt_can_still_resume(order, lease, ship):
    lease.env()
    lease.resume()
    assert ship(lease) == 201 and order.outcomes == ["done"]
