"""Jobs that finish with calls that were not applied, on a protected service."""

import pytest

from harness.gateway import Reply
from harness.selection import first_in_ci, in_ci

from .catalog import Product
from .shop import Order, lose_request, lose_response, throttle, time_out

both_sdks = pytest.mark.parametrize("driver", ["python", "typescript"], indirect=True)
python_in_ci = pytest.mark.parametrize("driver", first_in_ci("python", "typescript"), indirect=True)


@pytest.fixture
def order(shop):
    return Order(shop, "product/{}")


@pytest.fixture(params=first_in_ci("guard", "gateway"))
def product(request, catalog, order):
    return Product(catalog, order, request.param)


@pytest.fixture
def guarded(catalog, order):
    return Product(catalog, order, "guard")


@pytest.mark.matrix_except("*-python")
@both_sdks
@pytest.mark.parametrize("change", first_in_ci("edit", "delete"))
def test_a_conflict_blocks_until_its_resource_is_read_again(take, catalog, shop, order, product, change):
    worker = take()
    read = product.read(worker)
    product.edit(90)
    stale = product.save(worker, 90, read)
    assert "Read it again with read, and" in stale.text and "/products" not in stale.text
    Product(catalog, Order(shop), "guard").read(worker, "price", read)
    assert worker.finish().error == "Unfinished"

    if change == "delete":
        product.delete()
    product.read(worker, "price", read)
    assert worker.finish().unapplied == [("conflict", 0)] and order.is_finished


@pytest.mark.matrix
@both_sdks
def test_a_new_price_is_approved_after_an_edit(take, order, product):
    worker = take()
    product.save(worker, 90, product.read(worker), action="discount")
    assert worker.finish().approvals == [each["id"] for each in product.pending] != []
    product.edit()
    product.decide("approve")
    assert worker.finish().approvals == []

    worker = take()
    notice = product.read(worker)
    assert notice.is_held and notice.text.endswith('\n* save {"discount":90}')
    read = product.read(worker, "price", notice)
    product.save(worker, 180, notice, read, action="discount")
    product.decide("approve")
    product.save(worker, 180, notice, read, action="discount")
    assert worker.finish().unapplied == [("expired", 1)]
    assert product.price == 180 and order.is_finished


@pytest.mark.matrix_except("python-*")
def test_a_pending_call_blocks_until_it_is_dismissed_and_is_then_withdrawn(take, order, product):
    worker = take()
    product.save(worker, 90, product.read(worker), action="discount")
    worker = take()
    assert "await a person's approval" in product.read(worker).text
    assert len(worker.finish().approvals) == 1
    assert worker.finish("save").unapplied == [("pending", 0)] and not product.pending


@pytest.mark.matrix
@both_sdks
def test_a_lost_request_is_given_up_for_another_value(take, order, guarded):
    worker = take()
    guarded.fail(lambda send: guarded.edit() or lose_request(send))
    guarded.save(worker, 90, guarded.read(worker))
    error = worker.finish()
    assert error.error == "OutcomeUnknown" and "retry the job" in error.text and "resolve" not in error.text

    worker = take()
    assert worker.finish().error == "Unfinished"
    notice = guarded.read(worker)
    assert "were not applied, because they failed or were interrupted" in notice.text
    guarded.save(worker, 180, notice, guarded.read(worker, "price", notice), action="reprice")
    [call] = (finished := worker.finish()).calls
    assert call["arguments"] == '{"edit":90}' and finished.unapplied[0][0] == "failed"
    assert guarded.price == 180 and order.is_finished


@python_in_ci
def test_an_undeclared_route_is_a_refusal(take, order, product):
    worker = take()
    assert product.save(worker, 90, action="undeclared").error
    finished = worker.finish()
    assert finished.unapplied == [("refused", 0)]


@pytest.mark.matrix
@both_sdks
def test_a_job_finishes_after_losing_a_write_to_an_undeclared_route(take, order, guarded, warnings):
    guarded.fail(lose_response)
    guarded.save(take(), 90, action="undeclared")

    worker = take()
    guarded.save(worker, 90, guarded.read(worker), action="undeclared")
    finished = worker.finish()
    assert finished.error is None and order.is_finished, finished.text
    assert [reason for reason, _ in finished.unapplied] == ["refused"]
    assert "does not answer lookups" not in warnings()


@python_in_ci
def test_a_tool_refuses_arguments_that_the_model_corrects(take, order, guarded):
    worker = take()
    read = guarded.read(worker)
    refused = worker.call("unguarded", [{"refuse": "too low"}], read)
    assert refused.error and refused.text == "Not written. The tool has refused this call: too low"
    guarded.save(worker, 90, read)
    assert worker.finish().unapplied == [("refused", 0)] and order.is_finished


@pytest.mark.matrix_except("typescript-403-True", "python-429-False")
@pytest.mark.parametrize(("status", "is_refusal"), [(403, True), (429, False)])
def test_a_tool_cannot_declare_an_outage_to_be_a_refusal(take, guarded, status, is_refusal):
    worker = take()
    guarded.fail(lambda _: Reply(status))
    worker.call("save", [guarded.post(90) | {"unchecked": True}, {"refuse": "no"}], guarded.read(worker))
    assert (worker.finish().error is None) == is_refusal


@pytest.mark.matrix_except("*-typescript")
@both_sdks
@pytest.mark.parametrize("fault", in_ci([lose_response, lose_request, time_out], lose_response))
def test_a_lost_write_is_sent_again_without_the_model(take, order, guarded, fault):
    worker = take()
    guarded.fail(fault, fault)
    read = guarded.read(worker)
    saved = guarded.save(worker, 90, read)
    assert not saved.error and guarded.price == 90
    assert not guarded.save(worker, 80, read, saved).error
    assert not worker.finish().error


@pytest.mark.matrix
@pytest.mark.parametrize("driver", ["python"], indirect=True)
@pytest.mark.parametrize("client", ["requests", "async"])
@pytest.mark.parametrize("fault", [lose_request, time_out])
def test_other_python_clients_send_a_lost_write_again(take, guarded, client, fault):
    worker = take()
    guarded.fail(fault)
    assert not guarded.save(worker, 90, guarded.read(worker), client=client).error and guarded.price == 90


@pytest.mark.matrix
def test_a_hold_does_not_advise_outdated_arguments(take, guarded):
    worker = take()
    guarded.fail(throttle)
    read = guarded.read(worker)
    guarded.save(worker, 90, read)
    assert "same arguments" in guarded.read(take(), "price", read).text

    guarded.edit()
    worker = take()
    fresh = guarded.read(worker, "price", guarded.read(worker))
    notice = guarded.read(take(), "price", fresh).text
    assert "do not copy them" in notice and "same arguments" not in notice


def guard_rejects(_):
    problem = {
        "error": "approval_required",
        "category": "conflict",
        "resolver": "human",
        "resource": "stock/1",
    }
    headers = {"Content-Type": "application/problem+json"}
    return Reply(409, problem | {"detail": "stock/1 is not covered"}, headers)


@pytest.mark.matrix
@both_sdks
def test_an_approved_write_that_the_guard_forbids_is_a_refusal(take, guarded):
    worker = take()
    guarded.fail()
    read = guarded.read(worker)
    guarded.save(worker, 90, read, action="discount")
    guarded.decide("approve")
    guarded.fail(guard_rejects, guard_rejects)
    saved = guarded.save(worker, 90, read, action="discount")

    assert saved.error and saved.text.endswith("Do not repeat it. The reason: stock/1 is not covered")
    worker = take()
    assert "they were refused (status 409). Do not send" in guarded.read(worker).text
    assert worker.finish().unapplied == [("refused", 0)] and guarded.price == 100


@pytest.mark.matrix
@both_sdks
def test_the_services_own_403_is_not_urged_again_and_its_tool_can_declare_it_final(take, guarded):
    worker = take()
    guarded.fail(*[lambda _: Reply(403, b"Insufficient funds")] * 2)
    guarded.save(worker, 90, guarded.read(worker))
    assert worker.finish().error == "Unfinished"

    worker = take()
    notice = guarded.read(worker)
    assert "the service rejected them (status 403). Repeat one only if the cause has gone" in notice.text
    ops = [guarded.post(90) | {"unchecked": True}, {"refuse": "no funds"}]
    read = guarded.read(worker, "price", notice)
    assert worker.run(worker.command("save", {"edit": 90}, ops, notice, read)).text.endswith("no funds")
    assert worker.finish().unapplied == [("refused", 0)]
