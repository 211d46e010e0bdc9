"""A finished job stores the calls that its agent has not applied."""

import pytest

from .catalog import Product
from .shop import Order

pytestmark = pytest.mark.parametrize("driver", ["python", "typescript"], indirect=True)


def stored(order):
    """Return the job's count and its calls, as its orchestrator reads them."""
    job = order.shop.client.get_job(order.assignment)
    assert job["state"] == "finished"
    return job.get("unapplied_count", 0), job.get("unapplied_calls", [])


def hold(take, tool, *arguments):
    """Return a worker that has held a call for each of the arguments, because it has missed a write."""
    take().add("pay")
    worker = take()
    for each in arguments:
        assert worker.run(worker.command(tool, each, [worker.post("ship")])).is_held
    return worker


@pytest.mark.matrix_except("python")
def test_a_job_stores_denied_replaced_and_held_calls(take, catalog, shop):
    worker = take(order := Order(shop, "product/{}"))
    product = Product(catalog, order, "guard")
    product.save(worker, 80)
    read = product.read(worker)
    product.save(worker, 90, read)
    assert product.save(worker, 70, read).is_held

    read = product.read(worker, "price", notice := product.save(worker, 70, read))
    product.save(worker, 10, notice, read, action="discount")
    product.decide("deny")
    assert not worker.finish().error

    assert stored(order) == (
        2,
        [
            {"tool": "save", "arguments": '{"discount":10}', "state": "denied", "reason": "too low"},
            {"tool": "save", "arguments": '{"edit":70}', "state": "held"},
            {"tool": "save", "arguments": '{"edit":80}', "state": "conflict", "is_written_later": True},
        ],
    )


def test_a_dismissed_call_is_stored_and_a_held_repetition_of_a_write_is_not(take, order):
    worker = take()
    worker.add("invalid", worker.add("pay"))
    assert worker.add("pay").is_held
    assert not worker.finish("add").error
    assert stored(order) == (1, [{"tool": "add", "arguments": '{"action":"invalid"}', "state": "refused"}])


@pytest.mark.matrix
def test_a_job_without_such_calls_stores_none(take, order):
    worker = take()
    worker.add("pay")
    assert worker.finish().unapplied == [] and stored(order) == (0, [])


def test_a_delegation_and_a_credential_stay_out_of_the_cluster(take, shop, order):
    worker = hold(take, "billing", {"task": "refund Jane Doe"})
    assert worker.run(worker.command("add", {"token": shop.env["RINGFENCE_TOKEN"]}, [])).is_held
    assert "Jane Doe" in worker.finish().calls[0]["arguments"]

    calls = [{"tool": tool, "arguments": "", "state": "held"} for tool in ("billing", "add")]
    assert stored(order) == (2, calls)


def test_only_a_reader_of_the_histories_arguments_gets_those_of_the_calls(take, shop, order):
    assert not hold(take, "add", {"name": "Jane Doe"}).finish().error
    other = shop.cluster.role("orchestrator", "other")
    assert "Jane Doe" in str(stored(order))
    assert "Jane Doe" not in other.send("GET", f"/v1/assignments/{order.assignment}").text


@pytest.mark.matrix
def test_many_calls_with_any_text_do_not_keep_a_job_from_finishing(take, order):
    worker = hold(take, "add", *({"text": f"{each}\x7f\x85" + '"😀' + "é" * 600} for each in range(110)))
    assert len(worker.finish().unapplied) == 110

    count, calls = stored(order)
    assert count == 110 and len(calls) == 100 and all(each["arguments"].endswith("…") for each in calls)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("first", "later", "via"),
    [
        ("approve", "edit", "guard"),
        ("approve", "edit", "gateway"),
        ("approve", "discount", "guard"),
        ("approve", "discount", "gateway"),
        ("outdate", "edit", "guard"),
        ("deny", "edit", "guard"),
    ],
)
def test_only_an_approved_write_replaces_an_approved_call(take, catalog, shop, first, later, via):
    """A `discount` needs approval, and an `edit` does not."""
    worker = take(order := Order(shop, "product/{}"))
    product = Product(catalog, order, via)
    product.save(worker, 150, read := product.read(worker), action="discount")
    product.decide("deny" if first == "deny" else "approve")
    if first == "outdate":
        product.edit()
        assert "412" in product.save(worker, 150, read, action="discount").text

    worker = take(order)
    seen = [notice := product.read(worker), product.read(worker, "price", notice)]
    if later == "discount":
        product.save(worker, 20, *seen, action=later)
        product.decide("approve")
    seen.append(product.save(worker, 20, *seen, action=later))
    assert product.price == 20, seen[-1].text

    # The later write can supersede the approval, which the model must be told.
    worker = take(order)
    product.read(worker)
    assert [later_writes for _, later_writes in worker.finish().unapplied] == [1]
    count, [call] = stored(order)
    is_undone = first != "deny" and later == "edit"
    assert (count, call.get("is_written_later", False)) == (is_undone, not is_undone)


def test_the_result_of_an_async_dismiss_counts(take, order):
    worker = take()
    worker.call("save", [{"raise": "bug"}])
    assert worker.send("finishAsync", dismiss=["add"]).error == "Unfinished"
    assert not worker.send("finishAsync", dismiss=["save"]).error and stored(order)[0] == 1
