"""Steps and tool calls on a route with `summary`, which also deletes the product's offers."""

import logging

import pytest

from harness.selection import first_in_ci

from .catalog import Product
from .shop import Order

# The price of an offer is a shown column, which stands for personal data.
SHOWN = "7654321"

pytestmark = pytest.mark.parametrize("driver", ["python", "typescript"], indirect=True)


@pytest.fixture
def order(shop):
    return Order(shop, "product/{}", "offer/{}")


@pytest.fixture(params=first_in_ci("guard", "gateway"))
def product(request, catalog, order):
    product = Product(catalog, order, request.param)
    product.add_offer(int(SHOWN))
    return product


def requested_offers(catalog, product):
    """Return the prices of the offers that the one pending request shows as deleted."""
    [approval] = product.pending
    operation = catalog.approver.call("GET", f"/v1/operations/{approval['operation_id']}")
    assert operation["approval"] == approval["id"]
    rows = (each for each in operation["summary"]["rows"] if each["change"] == "deleted")
    return sorted(each["columns"][0]["old"] for each in rows)


def run_step(worker, product):
    write = product.post(90, "clearance") | {"etag": product.get()}
    return worker.send("unwrapped", body={"step": "clear", "effect": write})


def clear(worker, product, *seen):
    return product.save(worker, 90, *seen, action="clearance", unchecked=True)


@pytest.mark.matrix
@pytest.mark.parametrize("product", ["guard"], indirect=True)
def test_a_step_is_approved_with_its_summary_and_again_after_a_change(take, catalog, product):
    assert run_step(take(), product).error == "ApprovalPending"
    assert requested_offers(catalog, product) == [SHOWN]
    product.decide("approve")

    product.edit_offers(60)
    assert "412" in run_step(take(), product).text and product.price == 100
    assert run_step(take(), product).error == "ApprovalPending"
    assert requested_offers(catalog, product) == ["60"]

    product.decide("approve")
    assert not run_step(take(), product).error
    assert (product.price, product.offers) == (90, 0)


@pytest.mark.matrix_except("*-typescript")
@pytest.mark.parametrize("attempt", first_in_ci("same", "later"))
def test_a_call_asks_again_after_a_change(take, catalog, shop, order, product, attempt, caplog):
    caplog.set_level(logging.DEBUG, "ringfence")
    worker = take()
    seen = [product.read(worker)]
    seen.append(clear(worker, product, *seen))
    assert "awaits a person's approval" in seen[-1].text
    product.decide("approve")

    product.edit_offers(60)
    seen.append(clear(worker, product, *seen))
    assert "412" in seen[-1].text and product.price == 100 and not product.pending
    if attempt == "later":
        seen.append(product.read(worker := take(), "price", *seen))

    seen.append(product.read(worker, "price", *seen))
    assert "awaits a person's approval" in clear(worker, product, *seen).text
    assert requested_offers(catalog, product) == ["60"]
    product.decide("approve")

    assert not clear(worker, product, *seen).error
    assert worker.finish().unapplied == [] and (product.price, product.offers) == (90, 0)
    assert SHOWN not in f"{seen} {shop.client.get_job(order.assignment)} {caplog.text}"


@pytest.mark.matrix
def test_a_model_can_give_a_call_up_after_a_change(take, product):
    worker = take()
    clear(worker, product, read := product.read(worker))
    product.decide("approve")
    product.edit_offers(60)
    clear(worker, product, read)
    assert worker.finish().error == "Unfinished"

    product.read(worker, "offer", read)
    assert worker.finish().unapplied == [("conflict", 0)] and (product.price, product.offers) == (100, 1)


@pytest.mark.matrix
@pytest.mark.parametrize("product", ["guard"], indirect=True)
@pytest.mark.parametrize("is_approved", [False, True])
def test_a_repetition_that_changes_more_replaces_the_request(take, catalog, product, is_approved):
    worker = take()
    clear(worker, product, read := product.read(worker))
    [first] = product.pending
    clear(worker, product, read)
    assert [each["id"] for each in product.pending] == [first["id"]]
    if is_approved:
        product.decide("approve")

    product.add_offer(60)
    assert "awaits a person's approval" in clear(worker, product, read).text
    assert requested_offers(catalog, product) == ["60", SHOWN] and product.offers == 2
    assert worker.finish().approvals == [each["id"] for each in product.pending] != [first["id"]]

    product.decide("approve")
    assert not clear(worker, product, read).error
    assert worker.finish().unapplied == [] and (product.price, product.offers) == (90, 0)


@pytest.mark.matrix_except("*-python")
@pytest.mark.parametrize("product", ["guard"], indirect=True)
def test_a_request_after_an_edit_says_that_the_data_changed_and_where(take, product):
    """The write that the edit has made stale is rejected before its approval is used."""
    worker = take()
    clear(worker, product, read := product.read(worker))
    product.decide("approve")
    product.edit(200)
    assert "412" in clear(worker, product, read).text

    product.edit_offers(60)
    clear(worker, product, product.read(worker, "price", read))
    [request] = product.pending
    assert "but the data changed" in request["effect"]
    assert request["effect"].endswith("; this request differs in public.offers.price")
