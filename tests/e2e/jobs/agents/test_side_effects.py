"""Saves of a copy that the task's own order has outdated, in every client."""

from contextlib import ExitStack

import pytest
import ringfence

from harness.api import HTTP

from .catalog import Product
from .shop import Order, time_out
from .test_rust_reads import rust


@pytest.fixture
def order(shop):
    return Order(shop, "product/{}/**")


@pytest.fixture
def via():
    return "guard"


@pytest.fixture
def product(stock, order, via):
    return Product(stock, order, via)


def sale(product):
    request = product.get("")
    url = request["url"].replace("/products", f"/orders/{product.id}")
    return request | {"method": "POST", "url": url, "json": {"value": 1}}


def save(product, stock):
    return product.get() | {"method": "PUT", "json": {"value": stock}}


def stock_of(stock, product):
    return stock.db.execute("SELECT stock FROM products WHERE id = %s", [product.id]).fetchone()[0]


@pytest.mark.matrix_except("a list-python", "a direct read-rust")
@pytest.mark.parametrize("language", ["python", "rust"])
@pytest.mark.parametrize("field", ["price", ""], ids=["a direct read", "a list"])
def test_a_run_must_read_again_between_its_order_and_its_save(shop, stock, language, field):
    product = Product(stock, Order(shop), "guard")
    with ExitStack() as cleanup:
        if language == "rust":
            agent = cleanup.enter_context(rust(shop, "lease", f"product/{product.id}/**"))
        else:
            run = cleanup.enter_context(shop.client.run("sell"))
            auth = ringfence.GuardAuth(cleanup.enter_context(run.lease(f"product/{product.id}/**")))

        def send(request):
            if language == "rust":
                return agent(request)["status"]
            return HTTP.request(
                request["method"], request["url"], json=request.get("json"), auth=auth
            ).status_code

        assert [send(each) for each in (product.get(field), sale(product), sale(product))] == [200] * 3
        assert (send(save(product, 5)), stock_of(stock, product)) == (412, 3)

        work = [
            product.get(),
            save(product, 13),
            save(product, 14),
            sale(product),
            product.get(),
            save(product, 23),
        ]
        assert [send(each) for each in work] == [200] * 6


@pytest.mark.matrix_except("typescript-False-replayed", "python-True-replayed")
@pytest.mark.parametrize("attempts", [1, 2], ids=["one attempt", "replayed"])
@pytest.mark.parametrize("reads_again", [False, True])
def test_a_step_must_read_again_between_an_order_and_its_save(take, stock, product, attempts, reads_again):
    def step(name, request):
        return worker.send("unwrapped", body={"step": name, "effect": request, "options": {}}).text

    for _ in range(attempts):
        worker = take()
        assert not step("draft", product.get()) and not step("sell", sale(product))
        if reads_again:
            assert not step("reread", product.get())
    is_rejected = "412" in step("save", save(product, 15))
    assert (is_rejected, stock_of(stock, product)) == ((False, 15) if reads_again else (True, 4))


@pytest.mark.matrix_except("False")
@pytest.mark.parametrize("reads_again", [False, True])
def test_a_replayed_order_outdates_a_draft_in_rust(shop, order, stock, product, reads_again):
    for is_last in (False, True):
        with rust(shop, "job", order.assignment) as send:
            assert send({"step": "draft", "requests": [product.get()]}) == "done"
            assert send({"step": "sell", "requests": [sale(product)]}) == "done"
            if reads_again:
                assert send({"step": "reread", "requests": [product.get()]}) == "done"
            result = is_last and send({"step": "save", "requests": [save(product, 15)]})
    assert (result, stock_of(stock, product)) == (("done", 15) if reads_again else ("Stale", 4))


@pytest.mark.matrix_except("python-guard-False")
@pytest.mark.parametrize(("via", "is_lost"), [("guard", False), ("guard", True), ("gateway", False)])
def test_a_model_must_read_again_between_its_order_and_its_save(take, stock, product, is_lost):
    worker, seen = take(), []
    if is_lost:
        # The first copy and the worker's three resends, so that only a lookup finds the order.
        product.fail()
        stock.faults[""] = [time_out] * 4

    def call(tool, request):
        seen.append(worker.run(worker.command(tool, {"number": len(seen)}, [request], *seen)))
        return seen[-1].text

    call("read", product.get())
    assert ("its result is lost" in call("save", sale(product))) == is_lost
    assert "412" in call("save", save(product, 5)) and stock_of(stock, product) == 4

    call("read", product.get())
    for count in (14, 15):
        call("save", save(product, count))
        assert stock_of(stock, product) == count
