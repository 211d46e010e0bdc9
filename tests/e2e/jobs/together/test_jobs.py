"""Jobs with several attempts, several jobs at once, and the controls that need the gateway."""

import re
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing
from uuid import uuid4

import pytest
import ringfence

from harness import wait_until
from harness.api import HTTP

from .discount import Discount
from .products import Product
from .testbed import Testbed


class Crash(Exception):
    pass


class Sale:
    """A job that runs in the test's process, and writes through the gateway."""

    def __init__(self, testbed: Testbed, client: ringfence.Client, upstream: str, *products: Product) -> None:
        self._client, self._url = client, f"{testbed.gateway.url}/{upstream}"
        self._name, self._scopes = str(uuid4()), [product.resource for product in products]
        self.first_id = self._assign()

    def _assign(self) -> str:
        return self._client.assign_job(self._name, self._scopes)

    def take(self) -> ringfence.TakenLease:
        return self._client.take(self._assign(), ttl=120)

    def set_price(self, job: ringfence.TakenLease, product: Product, cents: int) -> None:
        url, auth = f"{self._url}/products/{product.id}", ringfence.GatewayAuth(job, url=self._url)
        HTTP.get(url, auth=auth).raise_for_status()
        job.step(f"{product.id}-{cents}", lambda: HTTP.put(url, json={"cents": cents}, auth=auth).text)


@pytest.fixture
def client(testbed: Testbed) -> Iterator[ringfence.Client]:
    with ringfence.Client(testbed.cluster.urls, testbed.orchestrator.token) as client:
        yield client


@pytest.mark.matrix_except("plain")
@pytest.mark.parametrize("upstream", ["fastapi", "plain"])
def test_an_undo_covers_all_attempts(testbed: Testbed, client: ringfence.Client, upstream: str) -> None:
    first, second = testbed.products.add(), testbed.products.add()
    for product in (first, second):
        testbed.add_rule(scope=product.resource, approval="none")

    sale = Sale(testbed, client, upstream, first, second)
    with pytest.raises(Crash), sale.take() as job:
        sale.set_price(job, first, 90)
        raise Crash
    with sale.take() as job:
        sale.set_price(job, second, 50)
        job.pause()
    with sale.take() as job:
        early = testbed.cli("run", "undo", sale.first_id, "--apply", check=False)
        assert early.returncode != 0 and "revoke" in early.stderr
        sale.set_price(job, first, 80)

    testbed.cli("run", "undo", sale.first_id, "--apply")
    assert (first.prices, second.prices) == ([90, 80, 100], [50, 100])
    assert testbed.changes(sale.first_id) == {first.resource: 2, second.resource: 1}


@pytest.mark.matrix
def test_a_paused_job_is_undone_only_once_it_is_canceled(testbed: Testbed, client: ringfence.Client) -> None:
    product = testbed.products.add()
    testbed.add_rule(scope=product.resource, approval="none")
    sale = Sale(testbed, client, "plain", product)
    with sale.take() as job:
        sale.set_price(job, product, 90)
        job.pause()

    refused = testbed.cli("run", "undo", sale.first_id, "--apply", check=False)
    assert product.prices == [90]
    [remedy] = re.findall("`ringfence (.*?)`", refused.stderr)
    testbed.cli(*remedy.split())
    testbed.cli("run", "undo", sale.first_id, "--apply")
    assert product.prices == [90, 100]


def test_a_job_has_one_budget(testbed: Testbed, client: ringfence.Client) -> None:
    product = testbed.products.add()
    testbed.add_rule(scope=product.resource, approval_after=2)

    sale = Sale(testbed, client, "fastapi", product)
    with pytest.raises(Crash), sale.take() as job:
        sale.set_price(job, product, 90)
        raise Crash
    with sale.take() as job:
        sale.set_price(job, product, 80)
        job.pause()
    with pytest.raises(ringfence.WriteRejected), sale.take() as job:
        sale.set_price(job, product, 70)
    assert product.prices == [90, 80]

    [request] = testbed.approvals(product)
    testbed.decide(request, "approve")
    with sale.take() as job:
        sale.set_price(job, product, 70)
    assert product.prices == [90, 80, 70]


@pytest.mark.matrix
def test_a_direct_write_has_no_budget(testbed: Testbed) -> None:
    product = testbed.products.add()
    testbed.add_rule(scope=product.resource, approval_after=2)
    with closing(Discount(testbed, "step", "fastapi", product)) as discount:
        discount.start()
        wait_until("an approver is asked for the first write", lambda: testbed.approvals(product))
        assert product.prices == []


@pytest.mark.matrix_except("fastapi_upstream-*")
@pytest.mark.parametrize(("target", "prices"), [("fastapi", [90]), ("fastapi_upstream", [])])
def test_a_freeze_stops_only_gateway_writes(
    testbed: Testbed, cleanup: ExitStack, target: str, prices: list[int]
) -> None:
    def gateway(*arguments: str) -> None:
        testbed.cluster.cli("gateway", *arguments, token=testbed.admin.token)

    discount = cleanup.enter_context(closing(Discount(testbed, "step", target, testbed.products.add())))
    cleanup.callback(gateway, "unfreeze")
    discount.after_next_read(lambda: gateway("freeze", "--reason=incident"))
    assert discount.start().wait() or "frozen" in discount.output
    assert discount.product.prices == prices


@pytest.mark.parametrize("shop", ["fastapi", "axum"])
def test_the_journal_has_the_hashed_key_of_a_guarded_write(testbed: Testbed, shop: str) -> None:
    with closing(Discount(testbed, "step", shop, testbed.products.add())) as discount:
        assert discount.start().wait()
    key = discount.target.back.writes[-1].headers["Idempotency-Key"].strip('"')

    receipt = testbed.wait_for_receipt(discount.product)
    assert receipt["key_hash"] and key not in str(receipt)
    assert receipt in testbed.auditor.items("/v1/audit", key=key)


def test_a_receipt_that_two_replicas_deliver_is_one_change(testbed: Testbed) -> None:
    run = testbed.orchestrator.call("POST", "/v1/runs", {"name": "replicas"})["id"]
    target = testbed.cluster.role("target")
    for key in ("first", "first", "second"):
        receipt = {"stage": "completed", "run": run, "resource": "product/1", "idempotency_key": key}
        target.call("POST", "/v1/audit", receipt)
    assert testbed.changes(run) == {"product/1": 2}


def test_many_jobs_hold_a_collection_and_lose_no_update(testbed: Testbed, cleanup: ExitStack) -> None:
    product = testbed.products.add()
    pairs = [
        (writer, target) for writer in ("step", "agent") for target in ("fastapi", "axum", "fastapi_upstream")
    ]
    jobs = [
        cleanup.enter_context(closing(Discount(testbed, writer, target, product, "product/**:optimistic")))
        for writer, target in [*pairs, ("exec", "axum_upstream")]
    ]

    # All jobs read the first price before any of them writes.
    have_read = threading.Barrier(len(jobs) + 1, timeout=60)
    for job in jobs:
        job.after_next_read(have_read.wait)
        job.start()
        wait_until("the job has read", lambda: have_read.n_waiting == sum(len(each.workers) for each in jobs))
    have_read.wait()

    for job in jobs:
        assert job.workers[0].wait(), job.output
    assert product.prices == [90, 81, 72, 64, 57, 51, 45]
