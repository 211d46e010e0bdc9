"""Versions and approvals of an agent's writes to a protected service, directly and through the gateway."""

import pytest

from harness.selection import first_in_ci

from .catalog import Product
from .shop import Order


@pytest.fixture
def order(shop):
    return Order(shop, "product/{}")


@pytest.fixture(params=["guard", "gateway"])
def product(request, catalog, order):
    return Product(catalog, order, request.param)


@pytest.mark.matrix_except("python-guard", "typescript-gateway")
def test_a_write_gets_the_oldest_read_of_its_resource(take, order, product):
    price = product.read(take())
    product.edit()
    worker = take()
    seen = [price, product.read(worker, "stock")]
    stale = product.save(worker, 90, *seen)
    assert stale.error and "repeating each earlier read" in stale.text and product.price == 200
    assert worker.finish().calls[0]["status"] == 412

    seen.append(product.read(worker))
    assert not product.save(worker, 170, *seen, product.save(worker, 180, *seen, action="reprice")).error
    worker.finish()
    assert product.price == 170 and order.is_finished


@pytest.mark.matrix
def test_only_a_versioned_route_needs_a_read_and_a_list_is_none(take, order, product):
    worker = take()
    seen = [product.read(worker, ""), product.save(worker, 1, action="restock")]
    assert not seen[1].error
    assert f"Read product/{product.id} itself" in product.save(worker, 90, *seen).text

    worker = take()
    assert worker.finish().calls[0]["status"] == 428
    seen.append(product.read(worker, "price", *seen))
    assert seen[-1].is_held
    product.save(worker, 80, *seen, product.read(worker))
    worker.finish()
    assert product.price == 80 and order.is_finished


@pytest.mark.matrix_except("*-guard")
def test_an_unversioned_write_hides_no_edit(take, product):
    worker = take()
    read = product.read(worker)
    product.edit()
    assert "412" in product.save(worker, 90, read, product.save(worker, 1, read, action="restock")).text


@pytest.mark.matrix
def test_a_write_advances_the_later_calls_and_steps_of_its_reply(take, product):
    worker = take()
    read = product.read(worker)
    worker.call("save", [product.post(90)], read, reply="a")
    first, second = ({"step": str(value), "effect": product.post(value)} for value in (80, 70))
    take().call("save", [first, {"raise": "crash"}], read, reply="a", position=1)
    assert not take().call("save", [first, second], read, reply="a", position=1).error
    assert product.price == 70


@pytest.mark.matrix
@pytest.mark.parametrize("unchecked", [False, True])
def test_a_404_forgets_its_path(take, product, unchecked):
    worker = take()
    stock = product.read(worker, "stock")
    product.edit(stock=None)
    missing = worker.call("read", [product.get("stock") | {"unchecked": unchecked}], stock)
    product.save(worker, 180, stock, missing, product.read(worker))
    assert product.price == 180


@pytest.mark.matrix_except("typescript-guard", "python-gateway")
def test_a_tools_own_etag_counts_for_nothing(take, product):
    worker = take()
    read = product.read(worker)
    product.edit()
    assert "412" in product.save(worker, 90, read, etag=product.get()).text
    assert "has not read" in product.save(worker, 80, etag=product.get()).text
    assert product.price == 200

    product.save(worker, 180, product.read(worker), etag=product.get())
    assert product.price == 180


@pytest.mark.matrix_except("python-guard")
def test_a_tool_cannot_retry_past_the_conversations_read(take, order, product):
    worker = take()
    read = product.read(worker)
    product.edit()
    retry = product.post(90) | {"etag": product.get(), "unchecked": True}
    assert "412" in worker.call("save", [retry, retry, worker.sql()], read).text
    assert product.price == 200 and not order.rows


@pytest.mark.matrix_except("typescript-guard-200")
@pytest.mark.parametrize("price", [100, 200])
def test_a_read_outlives_its_job(take, shop, product, price):
    worker = take()
    read = product.read(worker)
    worker.finish()
    product.edit(price)
    product.save(take(Order(shop, f"product/{product.id}")), 90, read)
    assert product.price == {100: 90, 200: 200}[price]


@pytest.mark.matrix_except("python-guard")
def test_a_repeated_call_keeps_its_version(take, product):
    worker = take()
    worker.call("save", [{"raise": "crash"}], product.read(worker))
    product.edit()

    worker = take()
    assert product.read(worker).is_held
    read = product.read(worker)
    assert "412" in worker.call("save", [product.post(90)], read).text
    assert not worker.call("save", [product.post(90)], read).error


@pytest.mark.matrix_except("python-guard")
def test_reads_pass_between_agents_but_do_not_refresh_the_parents_own(take, product):
    worker = take()
    own = product.read(worker)
    product.edit()
    reported = worker.call("packing", [worker.command("read", {}, [product.get()])], own)
    assert "412" in product.save(worker, 90, own, reported).text

    worker.call("billing", [worker.command("save", {}, [product.post(180)])], reported)
    assert product.price == 180


@pytest.mark.matrix
def test_an_invalid_command_is_a_refusal(take, order, product):
    worker = take()
    product.save(worker, "cheap", product.read(worker))
    assert take().finish().unapplied == [("refused", 0)] and order.is_finished


@pytest.mark.matrix_except("python-gateway-*", "typescript-guard-*")
@pytest.mark.parametrize(
    ("verb", "unchecked"), first_in_ci(("approve", True), ("approve", False), ("deny", True), ("deny", False))
)
def test_a_job_pauses_for_a_decision(take, order, product, verb, unchecked):
    worker, options = take(), {"action": "discount", "unchecked": unchecked}
    read = product.read(worker)
    assert "awaits a person's approval" in product.save(worker, 90, read, **options).text
    unfinished = worker.finish()
    assert "lease.pause()" in unfinished.text and unfinished.calls[0]["approval"] == "pending"
    assert not worker.send("pause").error

    product.decide(verb)
    order.assign()
    worker = take()
    notice = product.save(worker, 90, read, **options)
    assert notice.is_held
    result = product.save(worker, 90, read, notice, **options)
    unapplied = worker.finish().unapplied
    assert (product.price, unapplied) == ((90, []) if verb == "approve" else (100, [("denied", 0)]))
    assert order.is_finished and ("denied, and that is final" in result.text) == (verb == "deny")


@pytest.mark.matrix_except("typescript-guard")
def test_a_rules_denial_is_final(take, order, product):
    worker = take()
    assert "428" in product.save(worker, 2, action="dump").text
    assert "denied, and that is final" in product.save(worker, 1, product.read(worker), action="dump").text
    assert worker.finish().unapplied == [("conflict", 0), ("denied", 0)]


@pytest.mark.matrix
@pytest.mark.parametrize("driver", ["python"], indirect=True)
@pytest.mark.parametrize("client", ["requests", "async"])
def test_other_python_clients(take, product, client):
    worker = take()
    read = worker.call("read", [product.get() | {"client": client}])
    saved = product.save(worker, 90, read, client=client, action="reprice")
    assert product.price == 90
    product.edit()
    assert "412" in product.save(worker, 80, read, saved, client=client).text
    assert worker.finish().error == "Unfinished"


@pytest.mark.matrix_except("python-guard-True")
@pytest.mark.parametrize("is_approved", [False, True])
def test_an_edit_during_the_wait_needs_a_new_approval(take, order, product, is_approved):
    worker = take()
    old = product.read(worker)
    product.save(worker, 90, old, action="discount")
    if is_approved:
        product.decide("approve")
    product.edit()

    # A new conversation copies the open call from a hold.
    worker = take()
    assert product.read(worker).is_held
    new = product.read(worker)
    assert "412" in product.save(worker, 90, new, action="discount").text
    new = product.read(worker)
    assert "awaits" in product.save(worker, 180, new, action="discount").text and product.price == 200
    product.decide("approve")
    product.save(worker, 180, new, action="discount")
    worker.finish()
    assert product.price == 180 and order.is_finished


@pytest.mark.matrix
def test_a_known_route_gets_its_version_at_once_in_another_job_and_for_another_id(take, shop, catalog):
    for _ in range(2):
        order = Order(shop, "product/{}")
        worker, product = take(order), Product(catalog, order, "guard")
        product.fail()
        product.save(worker, 90, product.read(worker))
    assert product.price == 90 and catalog.writes.count(f"/products/{product.id}/edit") == 1


@pytest.mark.matrix_except("typescript")
def test_the_version_of_an_expected_resource_does_not_pass_for_that_of_another(take, shop, catalog):
    first, second = (Product(catalog, Order(shop), "guard") for _ in range(2))
    worker = take(Order(shop, f"product/{first.id}", f"product/{second.id}"))

    def move(product, *seen):
        url = f"{catalog.url}/products/any/move"
        return product.save(worker, 90, *seen, url=url, json={"id": product.id, "value": 90})

    seen = [second.read(worker), first.read(worker)]
    seen.append(move(first, *seen))
    # Each now has one change, so their versions are equal.
    second.edit()
    assert "412" in move(second, *seen).text and (first.price, second.price) == (90, 200)
