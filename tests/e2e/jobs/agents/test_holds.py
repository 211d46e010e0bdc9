"""After an approved write has met a conflict, its repetition is held until the model has read again."""

import pytest

from .catalog import Catalog, Product
from .shop import Order

pytestmark = pytest.mark.matrix


@pytest.fixture(scope="module")
def stock(shop, postgres):
    with Catalog() as stock:
        yield stock.start(shop, postgres.create_database(), "stock")


@pytest.mark.parametrize("attempt", ["same", "later"])
def test_only_a_read_of_every_changed_resource_lifts_the_hold(take, shop, stock, attempt):
    product, other = (Product(stock, Order(shop), "guard") for _ in range(2))
    worker = take(order := Order(shop, f"product/{product.id}", f"offer/{product.id}", f"offer/{other.id}"))

    def discount(*seen):
        return product.save(worker, 90, *seen, action="discount", json={"value": 90, "others": [other.id]})

    discount(*(seen := [product.read(worker, "")]))
    product.add_offer()
    other.add_offer()
    product.decide("approve")
    rejected = discount(*seen)
    assert f"offer/{product.id}" in rejected.text and f"offer/{other.id}" in rejected.text
    if attempt == "later":
        seen.append(product.read(worker := take(order), "", *seen))

    seen.append(product.read(worker, "offer", *seen))
    assert discount(*seen).is_held and not product.pending
    assert attempt == "later" or worker.finish().error == "Unfinished"

    seen.append(other.read(worker, "offer", *seen))
    assert "awaits" in discount(*seen).text
    product.decide("deny")
