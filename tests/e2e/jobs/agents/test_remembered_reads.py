"""Programs without an agent framework, whose writes have no read position of their own."""

import asyncio
import io
import pickle
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import httpx
import psycopg
import pytest
import requests
import ringfence

from harness.api import HTTP
from harness.selection import first_in_ci

from .catalog import Product
from .drivers import POSITION
from .shop import Order


@pytest.fixture
def order(shop):
    return Order(shop, "product/{}", "offer/{}")


@pytest.fixture
def product(stock, order):
    return Product(stock, order, "guard")


def step(worker, name, *requests, **options):
    """Call a step that makes these requests. Return its error, if any."""
    body = {"step": name, "effect": {"runs": [list(requests)]}, "options": options}
    return worker.send("unwrapped", body=body).text


@pytest.mark.matrix_except("python")
def test_a_replayed_draft_keeps_its_position_until_it_runs_again(take, product):
    def attempt():
        worker = take()
        assert not step(worker, "first", product.get(""), product.post(110))
        assert not step(worker, "draft", product.get(), rerunnable=True)
        return worker

    attempt()
    product.edit()
    worker = attempt()
    worker.send("unwrapped", body=product.get())
    error = step(worker, "save", product.post(90) | {"unchecked": True})
    assert "412" in error and '"postgres" changed "products.price"' in error and product.price == 200

    assert not step(attempt(), "save", product.post(180)) and product.price == 180


@pytest.mark.matrix_except("typescript")
def test_a_job_drafts_pauses_for_approval_and_then_writes(take, product):
    def attempt():
        worker = take()
        assert not step(worker, "draft", product.get(""))
        assert not step(worker, "edit", product.post(110))
        return step(worker, "discount", product.post(90, "discount"))

    assert "approval" in attempt()
    product.decide("approve")
    assert not attempt() and product.price == 90


@pytest.mark.matrix
def test_a_draft_that_ran_again_is_approved_once(take, product):
    def attempt(meanwhile=lambda: None):
        worker = take()
        assert not step(worker, "first", product.get(""), product.post(110))
        assert not step(worker, "draft", product.get(), rerunnable=True)
        meanwhile()
        return step(worker, "discount", product.post(90, "discount"))

    assert "412" in attempt(product.edit)
    assert "approval" in attempt()
    product.decide("approve")
    assert not attempt() and product.price == 90


@pytest.mark.matrix
@pytest.mark.parametrize("has_draft", [False, True])
def test_a_retried_step_reads_again_unless_a_draft_cannot(take, product, has_draft):
    def attempt(meanwhile=lambda: None):
        worker = take()
        assert not step(worker, "first", product.get(), *[] if has_draft else [product.post(110)])
        meanwhile()
        return step(worker, "save", product.get(), product.post(90))

    assert "412" in attempt(product.edit)
    assert ("412" in attempt(), product.price) == ((True, 200) if has_draft else (False, 90))


@pytest.mark.matrix
def test_the_reads_of_a_retried_step_do_not_count_for_another(take, product):
    worker = take()
    assert not step(worker, "first", product.get(), product.post(110))
    product.edit()
    assert "412" in step(worker, "save", product.post(90))
    assert not step(worker, "save", product.get(), product.post(180))
    assert "412" in step(worker, "other", product.post(80)) and product.price == 180


@pytest.mark.matrix
@pytest.mark.parametrize("driver", ["python"], indirect=True)
def test_a_replayed_reread_counts_only_for_the_rejected_write(take, product):
    worker = take()
    assert not step(worker, "first", product.get(), product.post(110))
    product.edit()
    assert "412" in step(worker, "save", product.post(90))
    assert not step(worker, "reread", product.get())

    worker = take()
    assert not step(worker, "first") and not step(worker, "reread")
    worker.send("unwrapped", body=product.get())
    assert "412" in step(worker, "other", product.post(80, "discount"))
    assert not step(worker, "save", product.post(180)) and product.price == 180


@pytest.mark.matrix
def test_a_request_for_approval_without_positions_is_not_repeated(take, product):
    product.delete()
    create = product.post(90, "launch")
    assert "approval" in step(take(), "create", create)
    product.decide("approve")
    assert not step(take(), "create", product.get(""), create) and product.price == 90


@pytest.mark.parametrize("driver", ["python"], indirect=True)
def test_a_writing_tool_cannot_retry_on_conflict(take, product):
    worker = take()
    result = worker.run(worker.command("save", {"edit": 90}, [{"retry_on_conflict": product.post(90)}]))
    assert "agent's writing tool" in result.text and product.price == 100


@pytest.fixture
def lease(shop, row):
    with shop.client.run("edit") as run, run.lease(f"product/{row.id}") as lease:
        yield lease


@pytest.fixture
def row(stock, shop):
    return Product(stock, Order(shop), "guard")


def send(auth, op, **options):
    return HTTP.request(op["method"], op["url"], json=op.get("json"), auth=auth, **options)


@pytest.mark.parametrize("library", first_in_ci("requests", "httpx"))
def test_a_streamed_body_has_the_position_of_a_list(lease, row, library):
    with requests.Session() if library == "requests" else httpx.Client(trust_env=False, timeout=60) as client:
        client.auth = ringfence.GuardAuth(lease)
        if library == "requests":
            client.trust_env = False

        def save(cents):
            body = {"data" if library == "requests" else "content": io.BytesIO(b'{"value": %d}' % cents)}
            headers = {"Idempotency-Key": uuid4().hex, "Content-Type": "application/json"}
            return client.post(row.post(0)["url"], headers=headers, **body)

        listed = client.get(row.get("")["url"])
        assert pickle.loads(pickle.dumps(listed)).status_code == 200
        row.edit()
        assert ringfence.resources_to_read(save(90)) == [f"product/{row.id}"]
        client.get(row.get()["url"])
        assert save(180).status_code == 200 and row.price == 180


def test_a_task_renews_through_its_children_but_not_for_them(lease, row):
    async def edit():
        async with httpx.AsyncClient(auth=ringfence.GuardAuth(lease), trust_env=False, timeout=60) as client:

            async def save(cents):
                return (await client.post(row.post(0)["url"], json={"value": cents})).status_code

            await client.get(row.get()["url"])
            row.edit()
            statuses = [await save(90)]
            await asyncio.gather(client.get(row.get()["url"]))
            return [*statuses, await asyncio.create_task(save(80)), await save(180)]

    assert asyncio.run(edit()) == [412, 412, 200] and row.price == 180


def test_a_reread_counts_once_and_only_for_the_rejected_write(lease, row):
    auth = ringfence.GuardAuth(lease)
    send(auth, row.get())
    row.edit()
    assert send(auth, row.post(90)).status_code == 412
    send(auth, row.get())
    assert send(auth, row.post(80, "launch")).status_code == 412
    assert [send(auth, row.post(cents)).status_code for cents in (180, 70)] == [200, 412]

    send(auth, row.get())
    assert send(auth, row.post(170)).status_code == 200 and row.price == 170


def in_new_task(auth, op):
    async def request():
        async with httpx.AsyncClient(auth=auth, trust_env=False, verify=False, timeout=60) as client:
            return await client.request(op["method"], op["url"], json=op.get("json"))

    return asyncio.run(request())


@pytest.mark.matrix
def test_a_loop_whose_calls_each_have_a_new_task_finishes(lease, row):
    auth = ringfence.GuardAuth(lease)
    for cents in (200, 300):
        in_new_task(auth, row.get())
        row.edit(cents)
        statuses = [in_new_task(auth, op).status_code for op in (row.post(90), row.get(), row.post(180))]
        assert statuses == [412, 200, 200] and row.price == 180


@pytest.mark.parametrize("rereads", [None, []])
def test_such_calls_need_rereads_if_two_tasks_may_have_a_copy(lease, row, rereads):
    auth = ringfence.GuardAuth(lease, rereads=rereads)
    for _ in range(2):
        in_new_task(auth, row.get())
    row.edit()
    first, _, retry = [in_new_task(auth, op) for op in (row.post(90), row.get(), row.post(180))]
    assert (first.status_code, retry.status_code) == (412, 412 if rereads is None else 200)
    assert ("rereads=[]" in retry.text) == (rereads is None)


def test_an_auth_with_rereads_writes_a_url_once_at_a_time(lease):
    async def respond(request):
        await asyncio.sleep(0)
        return httpx.Response(200)

    async def write_at_once(*batches):
        auth, transport = ringfence.GuardAuth(lease, rereads=[]), httpx.MockTransport(respond)
        async with httpx.AsyncClient(auth=auth, transport=transport, base_url="http://shop.test") as client:
            for batch in batches:
                await asyncio.gather(*(client.request(*each.split()) for each in batch))

    asyncio.run(write_at_once(["PUT /doc/1", "PUT /doc/2", "POST /docs", "POST /docs"], ["PUT /doc/1"]))
    with pytest.raises(ringfence.InvalidRequest, match="give each task its own"):
        asyncio.run(write_at_once(["PUT /doc/1", "PUT /doc/1"]))


@pytest.mark.matrix
def test_rereads_count_for_all_writes_of_their_auth(lease, row):
    shared, retry = ringfence.GuardAuth(lease), ringfence.GuardAuth(lease, rereads=[f"product/{row.id}"])
    send(shared, row.get())
    row.edit()
    send(retry, row.get())
    assert [send(auth, row.post(180)).status_code for auth in (shared, retry, retry)] == [412, 200, 200]
    with pytest.raises(TypeError, match="list of resource IDs"):
        ringfence.GuardAuth(lease, rereads="product/1")


@pytest.mark.matrix
def test_two_threads_do_not_overwrite_each_other(lease, row):
    auth = ringfence.GuardAuth(lease)
    send(auth, row.get())
    with ThreadPoolExecutor(1) as thread:
        assert thread.submit(send, auth, row.post(90)).result().status_code == 200
    assert send(auth, row.post(80)).status_code == 412


def test_a_first_write_recreates_a_deleted_row_only_after_a_new_read(lease, row):
    auth = ringfence.GuardAuth(lease)
    send(auth, row.get(""))
    row.delete()
    assert [send(auth, op).status_code for op in (row.post(90), row.get(), row.post(90))] == [412, 404, 200]


@pytest.mark.matrix
def test_an_upsert_undoes_no_unseen_deletion_unless_it_says_that_it_creates(lease, row):
    auth, create = ringfence.GuardAuth(lease), {"If-None-Match": "*"}
    send(auth, row.get(""))
    assert send(auth, row.post(90), headers=create).status_code == 412
    assert send(auth, row.post(90)).status_code == 200

    row.delete()
    assert send(auth, row.post(80)).status_code == 412
    assert send(auth, row.post(80), headers=create).status_code == 200


@pytest.mark.matrix
def test_a_run_once_function_has_the_reads_of_its_run(shop, row):
    @shop.client.once(f"product/{row.id}", "edit", slot=row.id)
    def edit():
        send(ringfence.GuardAuth(), row.get(""))
        return send(ringfence.GuardAuth(), row.post(90)).status_code

    assert edit() == 200 and row.price == 90


@pytest.mark.matrix
def test_64_joined_reads_fit_beside_open_transactions(stock, lease, row, cleanup):
    auth = ringfence.GuardAuth(lease)
    for _ in range(12):
        cleanup.enter_context(psycopg.connect(stock.db.info.dsn)).execute("SELECT txid_current()")
    ids = [str(uuid4()) for _ in range(63)]
    stock.db.execute("INSERT INTO products SELECT unnest(%s::text[]), 100, 5", [ids])
    row.edit()

    reads = [HTTP.get(f"{stock.url}/products/{id}/price", auth=auth) for id in [*ids, row.id]]
    joined = ",".join(read.headers[POSITION] for read in reads)
    assert len(joined) > 8192
    assert send(auth, row.post(90), headers={POSITION: joined}).status_code == 200
