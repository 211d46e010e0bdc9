"""The result that a model gets for a write whose response was lost."""

from dataclasses import replace

import pytest

from harness.selection import first_in_ci

from .catalog import Product
from .shop import Order, lose_request, lose_response, time_out

# The first copy and the worker's three resends.
EVERY_COPY = [time_out] * 4
LOST = "has succeeded, but its result is lost"


def named(effect):
    return {"step": "create", "effect": effect}


@pytest.fixture
def product(catalog, order):
    return Product(catalog, order, "guard")


@pytest.fixture
def creator(take, shop, cleanup):
    """Return a function that starts the next attempt at a job which creates products."""
    order = Order(shop, "products/new")
    cleanup.callback(shop.client.cancel_assignment, order.assignment)
    return lambda: take(order)


@pytest.mark.matrix_except("typescript-*")
@pytest.mark.parametrize(
    ("faults", "unchecked"),
    first_in_ci(([lose_response], False), (EVERY_COPY, False), (EVERY_COPY, True)),
)
def test_the_model_gets_the_id_that_a_named_step_has_created(creator, product, faults, unchecked):
    product.fail(*faults)
    body = [named(product.post(90, "copy") | {"unchecked": unchecked})]
    result = creator().call("save", body, reply="a")
    [created] = product.copies
    assert result.text == f'"{created}"'
    assert creator().call("save", body, reply="a").text == result.text


@pytest.mark.parametrize("fault", first_in_ci(lose_response, time_out))
def test_a_tool_with_another_effect_runs_once_and_the_model_learns_of_its_success(take, order, fault):
    worker, order.network_faults = take(), [fault]
    result = worker.call("add", [worker.sql(), worker.post("pay")])
    assert LOST in result.text and order.rows == ["sql", "pay"]
    assert result.text.endswith(f"It has written order/{order.name}/rows. Do not repeat it.")
    assert not worker.add("ship", result).is_held and worker.finish().unapplied == []


@pytest.mark.parametrize("fault", first_in_ci(lose_response, time_out))
def test_the_gateway_replays_the_write_for_a_named_step(take, order, fault):
    worker, order.network_faults = take(), [fault]
    result = worker.call("add", [named(worker.post("pay"))])
    assert result.text == "row 1 pay" and order.rows == ["pay"]
    assert not worker.add("ship", result).is_held and worker.finish().unapplied == []


@pytest.mark.matrix_except("python-*")
@pytest.mark.parametrize("change", first_in_ci("body", "path", "run-once call", "no write", "exception"))
def test_a_rerun_sends_no_different_write(creator, catalog, product, change):
    worker = creator()
    product.fail(*EVERY_COPY)
    second_run = {
        "body": product.post(80, "copy"),
        "path": product.post(90, "restock"),
        "run-once call": {"once": "pay", "effect": {"method": "POST", "url": f"{catalog.front.url}/pay"}},
        "no write": product.get(),
        "exception": {"raise": "bug"},
    }[change]
    sent, first_run = len(catalog.writes), product.post(90, "copy") | {"unchecked": True}
    result = worker.call("save", [named({"runs": [[first_run], [second_run]]})])

    assert catalog.writes[sent:] == [f"/products/{product.id}/copy"] * len(EVERY_COPY)
    assert LOST in result.text and len(product.copies) == 1


@pytest.mark.matrix
def test_the_model_learns_what_a_tool_without_a_result_has_created(creator, product):
    product.fail(*EVERY_COPY)
    result = creator().call("save", [product.post(90, "copy")])

    [created] = product.copies
    written = f"It has written product/{created}."
    assert LOST in result.text and result.text.endswith(f"{written} Do not repeat it.")

    worker = creator()
    notice = worker.read()
    assert LOST in notice.text and notice.text.endswith(written)
    assert worker.finish().unapplied == []


@pytest.mark.matrix
def test_a_rerun_makes_no_different_write_through_the_gateway(take, order):
    worker, order.network_faults = take(), [time_out]
    result = worker.call(
        "add", [named({"runs": [[worker.post("pay") | {"unchecked": True}], [worker.post("pay twice")]]})]
    )
    assert LOST in result.text
    assert "row 1" not in take().read().text and order.rows == ["pay"]


def test_a_rerun_makes_no_second_write(take, order):
    worker, order.network_faults = take(), [lose_response]
    both = [worker.post("pay"), worker.post("ship")]
    assert worker.call("add", [named({"runs": [both, both]})]).error == "StepError"
    assert order.rows == ["pay"] and take().finish().error == "Unfinished"


@pytest.mark.matrix
def test_a_tool_that_is_not_guarded_runs_only_once(take, order):
    worker, order.network_faults = take(), [time_out]
    result = worker.call("sql", [worker.sql(), worker.post("pay") | {"unchecked": True}])
    assert LOST in result.text and order.rows == ["sql", "pay"]


@pytest.mark.matrix
@pytest.mark.parametrize("driver", ["python"], indirect=True)
def test_a_tool_does_not_run_again_if_its_route_turns_out_to_have_no_guard(take, order):
    worker, order.service_faults = take(), [lose_request]
    assert LOST in worker.call("add", [worker.sql() | {"via": "guard"}]).text and order.rows == ["sql"]


def without_replay_header(handle):
    reply = handle()
    headers = {name: value for name, value in reply.headers.items() if name.lower() != "idempotency-replayed"}
    return replace(reply, headers=headers)


@pytest.mark.matrix_except("typescript")
def test_the_result_of_a_rerun_counts_only_after_a_replay(creator, product):
    """Any other success may describe another execution than the one that the lookup has found."""
    product.fail(*EVERY_COPY, without_replay_header)
    result = creator().call("save", [named(product.post(90, "copy") | {"unchecked": True})])
    assert LOST in result.text and len(product.copies) == 1
