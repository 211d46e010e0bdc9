"""A worker waits during a freeze, and then makes its write once."""

from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import pytest

from harness import wait_until
from harness.api import HTTP

from .catalog import Product
from .shop import Order
from .test_rust_reads import SAVED, rust


class Freeze:
    """The freeze of one product, with the threads for the calls that it blocks."""

    def __init__(self, shop, threads, row):
        self._cluster, self._row, self.submit = shop.cluster, row, threads.submit
        self._admin, self._scopes = shop.cluster.role("admin"), [f"product/{row.id}"]

    def set(self, frozen):
        self._admin.call("POST", "/v1/freeze", {"frozen": frozen, "reason": "drill", "scopes": self._scopes})

    def begin_at_guard(self):
        """Begin the freeze, and wait until the product's guard rejects the grants from before it."""
        probe = f"{self._row.id}-probe-{len(self._scopes)}"
        grant = self._cluster.run().acquire(f"product/{probe}", ttl_ms=60_000)["grant"]
        self._scopes.append(f"product/{probe}")
        self.set(True)

        url = self._row.post(0)["url"].replace(self._row.id, probe)
        condition = {"If-None-Match": "*"}

        def is_frozen():
            nonlocal condition
            headers = {"Ringfence-Grant": grant, "Idempotency-Key": uuid4().hex, **condition}
            response = HTTP.post(url, headers=headers, json={"value": 0})
            if response.is_success:
                condition = {"If-Match": response.headers["ETag"]}
            return "frozen" in response.text

        wait_until("the guard has the freeze", is_frozen, 10)

    def meet_write(self, handle):
        """A fault, with which a freeze begins while a write is on its way, and ends after its rejection."""
        self.begin_at_guard()
        reply = handle()
        self.set(False)
        return reply


@pytest.fixture
def freeze_of(shop, cleanup):
    threads = cleanup.enter_context(ThreadPoolExecutor())

    def freeze_of(row):
        cleanup.callback((freeze := Freeze(shop, threads, row)).set, False)
        return freeze

    return freeze_of


def step(name, *requests):
    return {"step": name, "effect": {"runs": [list(requests)]}, "options": {}}


def history(shop, order):
    return [(each["name"], each["outcome"]) for each in shop.client.get_job(order.assignment)["history"]]


@pytest.mark.matrix_except("typescript-guard", "python-gateway")
@pytest.mark.parametrize("way", ["guard", "gateway", "once"])
def test_a_step_waits_and_then_writes(take, shop, stock, catalog, freeze_of, warnings, way):
    order = Order(shop, "product/{}")
    row = Product(catalog, order, way) if way == "gateway" else Product(stock, order, "guard")
    freeze, write = freeze_of(row), row.post(90)
    if way == "gateway":
        write |= {"etag": row.get()}
    elif way == "once":
        write = {"once": "90", "resource": f"product/{row.id}", "action": "edit", "effect": write}
    worker = take(order)
    if way == "guard":
        freeze.begin_at_guard()
    else:
        freeze.set(True)

    earlier = warnings().count("agents are frozen")
    result = freeze.submit(worker.send, "unwrapped", body=step("save", row.get(), write))
    wait_until("the step waits", lambda: warnings().count("agents are frozen") > earlier or result.done())
    assert not result.done() and row.price == 100

    freeze.set(False)
    assert not result.result().error, result.result().text
    assert row.price == 90 and history(shop, order) == [("save", "done")]


@pytest.mark.matrix
def test_a_write_that_meets_four_freezes_finishes(take, shop, stock, freeze_of):
    order = Order(shop, "product/{}")
    row = Product(stock, order, "guard")
    row.fail(*[freeze_of(row).meet_write] * 4)
    result = take(order).send("unwrapped", body=step("save", row.get(), row.post(90)))
    assert not result.error, result.text
    assert (row.price, stock.faults[row.id], history(shop, order)) == (90, [], [("save", "done")])


@pytest.mark.matrix
@pytest.mark.parametrize("is_job", [False, True])
def test_a_rust_write_that_meets_four_freezes_finishes(shop, stock, freeze_of, is_job):
    row = Product(stock, Order(shop), "guard")
    row.fail(*[freeze_of(row).meet_write] * 4)
    scope = f"product/{row.id}"
    holding = ("job", shop.client.assign_job(f"rust-{row.id}", scope)) if is_job else ("lease", scope)
    with rust(shop, *holding) as send:
        send({"step": "read", "requests": [row.get()]} if is_job else row.get())
        result = send({"step": "save", "requests": [row.post(90)]} if is_job else row.post(90))
    assert (result, row.price, stock.faults[row.id]) == ("done" if is_job else SAVED, 90, [])


@pytest.mark.matrix_except("python")
def test_a_voided_approval_is_requested_again_under_its_key(take, shop, catalog, freeze_of, warnings):
    order = Order(shop, "product/{}")
    row = Product(catalog, order, "guard")
    freeze, save = freeze_of(row), step("save", row.post(90, "discount") | {"etag": row.get()})
    first_worker = take(order)
    assert (
        first_worker.send("unwrapped", body=step("save", *save["effect"]["runs"][0])).error
        == "ApprovalPending"
    )
    [first] = row.pending
    row.decide("approve")
    freeze.set(True)
    assert catalog.approver.call("GET", f"/v1/approvals/{first['id']}")["reason"] == "drill"

    # The takeover already waits.
    earlier, again = warnings().count("agents are frozen"), step("save", *save["effect"]["runs"][0])
    result = freeze.submit(lambda: take(order).send("unwrapped", body=again))
    wait_until("the step waits", lambda: warnings().count("agents are frozen") > earlier or result.done())
    assert not result.done() and not row.pending
    freeze.set(False)

    assert result.result().error == "ApprovalPending" and row.price == 100
    assert [each["idempotency_token"] for each in row.pending] == [first["idempotency_token"]]
    row.decide("approve")
    assert not take(order).send("unwrapped", body=save).error and row.price == 90


def test_a_run_once_function_asks_again_and_runs_once(shop, catalog, freeze_of):
    row, calls = Product(catalog, Order(shop), "guard"), []
    freeze = freeze_of(row)
    discount = shop.client.once(f"product/{row.id}", "discount", slot=row.id)(lambda: calls.append("called"))
    result = freeze.submit(discount)
    [first] = wait_until("the call asks", lambda: row.pending)

    freeze.set(True)
    assert not row.pending
    freeze.set(False)
    [second] = wait_until("the call asks again", lambda: row.pending or (result.done() and result.result()))
    assert second["operation_id"] == first["operation_id"] and not calls
    row.decide("approve")
    result.result()
    assert calls == ["called"]


@pytest.mark.matrix
def test_a_job_keeps_its_place_beyond_its_wait(shop, stock, freeze_of):
    order = Order(shop, "product/{}")
    freeze, scope = freeze_of(Product(stock, order, "guard")), f"product/{order.name}"
    freeze.set(True)
    second = freeze.submit(shop.client.assign_job, f"{order.name}-second", scope, wait=1)
    # The client would give up 2 s after its wait.
    queue = shop.cluster.role("admin")
    wait_until(
        "the wait has lasted",
        lambda: (
            second.done()
            or any(
                each["waited_ms"] > 3500 for each in queue.items("/v1/leases", scope=scope, state="waiting")
            )
        ),
    )
    assert not second.done()

    freeze.set(False)
    with shop.client.take(order.assignment):
        pass
    assert shop.client.get_job(second.result())["state"] == "reserved"


@pytest.mark.matrix_except("True")
@pytest.mark.parametrize("is_job", [False, True])
def test_a_rust_client_waits_and_then_writes(shop, stock, freeze_of, is_job):
    row = Product(stock, Order(shop), "guard")
    freeze, scope = freeze_of(row), f"product/{row.id}"
    holding = ("job", shop.client.assign_job(f"rust-{row.id}", scope)) if is_job else ("lease", scope)
    with rust(shop, *holding) as send:
        send({"step": "read", "requests": [row.get()]} if is_job else row.get())
        freeze.begin_at_guard()
        [lease] = shop.cluster.role("admin").items("/v1/leases", scope=scope, state="held")
        result = freeze.submit(send, {"step": "save", "requests": [row.post(90)]} if is_job else row.post(90))

        def has_renewed():
            return result.done() or shop.client.get_lease(lease["id"])["expires_at"] > lease["expires_at"]

        try:
            wait_until("the write asks for another grant", has_renewed)
            assert not result.done() and row.price == 100
        finally:
            freeze.set(False)
        assert (result.result(), row.price) == ("done" if is_job else SAVED, 90)
