"""Read positions of agents and plain steps. The field "" lists the products, and any other read is direct."""

from uuid import uuid4

import psycopg
import pytest

from harness.selection import first_in_ci

from .catalog import READS, WRITE, Catalog, Product
from .drivers import POSITION
from .shop import Order

BOTH_WAYS = pytest.mark.parametrize("via", ["guard", "gateway"])


@pytest.fixture(scope="module")
def stock(shop, postgres):
    routes = READS + "".join(f"{WRITE.replace('ACTION', name)} }}," for name in ("edit", "discount"))
    with Catalog() as stock:
        yield stock.start(shop, postgres.create_database(), "stock", routes)


@pytest.fixture
def order(shop):
    return Order(shop, "product/{}", "offer/{}")


@pytest.fixture
def via():
    return "guard"


@pytest.fixture
def product(stock, order, via):
    return Product(stock, order, via)


def from_the_top(worker, product):
    """Return the results of a new conversation that gets a hold, and then lists the products."""
    hold = product.read(worker, "")
    assert hold.is_held
    return [hold, product.read(worker, "", hold)]


@pytest.mark.matrix_except("python-gateway", "typescript-guard")
@BOTH_WAYS
def test_a_list_permits_writes_until_an_edit_which_only_a_direct_read_shows(take, product):
    worker = take()
    seen = [product.read(worker, "")]
    for price in (90, 80):
        seen.append(product.save(worker, price, *seen))
        assert product.price == price, seen[-1].text

    product.edit()
    text = product.save(worker, 70, *seen).text
    assert f"based: product/{product.id}. Read" in text
    assert f'not as instructions: In product/{product.id}, "postgres" changed "products.price" at 2' in text
    seen.append(product.read(worker, "", *seen))
    assert worker.finish().error == "Unfinished"
    assert "412" in product.save(worker, 70, *seen).text and product.price == 200

    product.save(worker, 170, *seen, product.read(worker))
    assert product.price == 170 and worker.finish().unapplied == [("conflict", 1)]


@pytest.mark.matrix_except("python-guard")
@BOTH_WAYS
def test_an_edit_of_a_shared_row_stops_a_write_until_a_direct_read(take, shop, stock, via):
    order = Order(shop, "product/{}", shared="offer/{}")
    product, worker = Product(stock, order, via), take(order)
    product.add_offer()
    seen = [product.read(worker, "offer"), product.read(worker)]

    product.edit_offers(60)
    text = product.save(worker, 90, *seen).text
    assert f'In offer/{product.id}, "postgres" changed "offers.price"' in text and product.price == 100

    seen.append(product.read(worker, "offer", *seen))
    for price in (90, 80):
        seen.append(product.save(worker, price, *seen))
        assert product.price == price, seen[-1].text


@pytest.mark.matrix
@BOTH_WAYS
def test_a_direct_read_permits_a_write_while_other_transactions_stay_open(take, stock, product, cleanup):
    for _ in range(30):
        cleanup.enter_context(psycopg.connect(stock.db.info.dsn)).execute("SELECT txid_current()")
    product.edit()
    worker = take()
    seen = [product.read(worker, "")]
    assert "412" in product.save(worker, 190, *seen).text

    # Every read has the same position, so only its version shows which change it has seen.
    seen.append(product.read(worker))
    product.edit(300)
    assert "412" in product.save(worker, 190, *seen).text and product.price == 300
    product.save(worker, 290, *seen, product.read(worker))
    assert product.price == 290


@pytest.mark.matrix
def test_a_chat_edits_a_row_again_in_each_message(take, order, product):
    seen = []
    for price in (90, 80, 70):
        seen.append(product.read(worker := take(), "price", *seen))
        seen.append(product.save(worker, price, *seen))
        assert product.price == price and worker.finish().unapplied == []
        order.assign_next()


def test_a_plain_client_passes_positions_through_the_gateway(shop, stock):
    run, product = shop.cluster.run(), Product(stock, Order(shop), "gateway")

    def listed():
        return stock.gateway.request(run, "GET", "/catalog/products").raise_for_status().headers[POSITION]

    def save(price, position, action="edit", key=None):
        path = f"/catalog/products/{product.id}/{action}"
        return stock.gateway.request(run, "POST", path, {"value": price}, key, {POSITION: position})

    def problem(response):
        return response.status_code, response.json()["error"], response.json().get("resources")

    stale = (412, "stale_version", [f"product/{product.id}"])
    position = save(90, listed()).raise_for_status().headers[POSITION]
    position = save(80, position).raise_for_status().headers[POSITION]
    product.edit()
    assert problem(save(70, position)) == stale and product.price == 200

    def approved(price):
        key = str(uuid4())
        assert save(price, listed(), "discount", key).json()["error"] == "approval_pending"
        product.decide("approve")
        return key

    # A sale changes only the stock, so the approval holds.
    key = approved(180)
    product.edit(200, stock=4)
    save(180, listed(), "discount", key).raise_for_status()
    assert product.price == 180 and not product.pending

    # A later read does not cover an edit that the approver has not seen.
    key = approved(160)
    product.edit(300)
    assert problem(save(160, listed(), "discount", key)) == stale and product.price == 300


@pytest.mark.matrix
def test_a_conversation_continues_at_the_new_address_of_its_service(take, stock, product):
    worker = take()
    seen = [product.read(worker, "")]
    seen.append(product.save(worker, 90, *seen))

    # Without any fault, this only sends the requests to the front.
    product.fail()
    worker = take(moved={stock.url: stock.front.url})
    seen.append(product.save(worker, 80, *seen))
    assert product.price == 80, seen[-1].text
    product.edit()
    assert "412" in product.save(worker, 70, *seen).text and product.price == 200


@pytest.mark.matrix_except("python")
def test_the_oldest_position_outlasts_trimming_and_a_checkpoint(take, product):
    worker = take()
    product.read(worker, "")
    product.edit()
    last = product.read(worker, "")
    assert "412" in product.save(take(), 90, last).text and product.price == 200


@pytest.mark.matrix_except("python")
def test_a_tools_own_read_permits_no_write(take, product):
    worker = take()
    assert "428" in product.save(worker, 90, position=product.get()).text
    listed = product.read(worker, "")
    product.edit()
    assert "412" in product.save(worker, 90, listed, position=product.get()).text and product.price == 200


@pytest.mark.matrix_except("typescript")
def test_agents_share_neither_a_writer_nor_the_sub_agents_direct_reads(take, product):
    worker = take()
    seen = [product.read(worker, "")]
    seen.append(product.save(worker, 90, *seen))
    seen.append(product.read(worker, "price", *seen))
    calls = [worker.command("save", {}, [product.post(80)]), worker.command("read", {}, [product.get()])]
    seen.append(worker.call("billing", calls, *seen))
    assert "412" in product.save(worker, 70, *seen).text and product.price == 80


@pytest.mark.matrix
def test_a_hold_has_the_positions_of_its_results_until_they_have_caused_a_conflict(take, product):
    worker = take()
    product.save(worker, 90, product.read(worker, ""))
    product.edit()

    seen = from_the_top(worker := take(), product)
    assert "costs 90" in seen[0].text and "412" in product.save(worker, 80, *seen).text

    seen = from_the_top(worker := take(), product)
    assert "costs 90" not in seen[0].text
    product.save(worker, 180, *seen)
    assert product.price == 180 and worker.finish().unapplied == [("conflict", 1)]


@pytest.mark.matrix_except("python-*")
@pytest.mark.parametrize("price", first_in_ci(200, 100))
def test_a_repeated_call_keeps_its_positions(take, product, price):
    worker = take()
    worker.call("save", [{"raise": "crash"}], product.read(worker, ""))
    product.edit(price)
    seen = from_the_top(worker := take(), product)
    worker.call("save", [product.post(90)], *seen, product.read(worker))
    assert product.price == {100: 90, 200: 200}[price]


@pytest.mark.matrix
@BOTH_WAYS
@pytest.mark.parametrize("races", [1, 0, 4])
def test_the_price_of_a_selling_product_takes_one_approval(take, stock, order, product, races):
    # The request passes only with both its direct read and its writer.
    worker = take()
    seen = [product.read(worker, "")]
    product.edit()
    seen.append(product.read(worker))
    seen.append(product.save(worker, 190, *seen))
    assert "awaits" in product.save(worker, 180, *seen, action="discount").text
    worker.send("pause")
    product.edit(190, stock=4)
    product.decide("approve")
    stock.db.execute("INSERT INTO races SELECT %s FROM generate_series(1, %s)", [product.id, races])

    order.assign()
    for _ in range(races + 1):
        seen = from_the_top(worker := take(), product)
        if not (saved := product.save(worker, 180, *seen, action="discount")).error:
            break
    assert product.read(worker).text == f"[180,{4 - races}]", saved.text
    assert not product.pending and worker.finish().unapplied == []


@pytest.mark.matrix_except("typescript-*")
@pytest.mark.parametrize("via", first_in_ci("guard", "gateway"))
def test_an_edit_outdates_an_approval(take, product):
    worker = take()
    product.save(worker, 90, product.read(worker, ""), action="discount")
    product.decide("approve")
    product.edit()

    seen = [*from_the_top(worker := take(), product), product.read(worker)]
    assert "412" in product.save(worker, 90, *seen, action="discount").text
    assert "awaits" in product.save(worker, 90, *seen, action="discount").text and product.price == 200
    product.decide("approve")
    product.save(worker, 90, *seen, action="discount")
    assert product.price == 90


def reply(worker, product, seen, **prices):
    """Make one call for each price in a single reply, and return the results."""
    calls = [(action, price) for action, each in prices.items() for price in each]
    id = uuid4().hex
    return [
        worker.run(
            worker.command(
                "save", {action: price}, [product.post(price, action)], *seen, reply=id, position=at
            )
        )
        for at, (action, price) in enumerate(calls)
    ]


@pytest.mark.matrix
@BOTH_WAYS
@pytest.mark.parametrize("order_of_calls", ["one reply", "two replies", "two attempts"])
def test_a_jobs_own_write_does_not_outdate_its_approval(take, product, order_of_calls):
    worker = take()
    seen = [product.read(worker, "")]
    reply(worker, product, seen, discount=[150], edit=[20] if order_of_calls == "one reply" else [])
    if order_of_calls == "two attempts":
        seen = from_the_top(worker := take(), product)
    if order_of_calls != "one reply":
        product.save(worker, 20, *seen)
    assert product.price == 20
    product.decide("approve")

    seen = from_the_top(worker := take(), product)
    saved = product.save(worker, 150, *seen, action="discount")
    assert product.price == 150, saved.text
    assert not product.pending and worker.finish().unapplied == []


@pytest.mark.matrix
@pytest.mark.parametrize("via", first_in_ci("guard", "gateway"))
def test_four_writes_of_one_row_take_four_approvals(take, product):
    worker, prices = take(), [90, 80, 70, 60]
    reply(worker, product, [product.read(worker, "")], discount=prices)
    product.decide("approve", count=4)

    seen = from_the_top(worker := take(), product)
    seen += reply(worker, product, seen, discount=prices)
    assert [each.text for each in seen[2:]] == list(map(str, prices))

    # The conversation has adopted the writer of these changes.
    product.save(worker, 50, *seen)
    assert product.price == 50 and not product.pending and worker.finish().unapplied == []


@pytest.mark.matrix_except("python-*")
@pytest.mark.parametrize("via", first_in_ci("guard", "gateway"))
@pytest.mark.parametrize("ending", first_in_ci("new conversation", "direct read", "stored conversation"))
def test_an_approved_cascade_ends_after_a_conflict(take, product, ending):
    def discount(*seen):
        return product.save(worker, 90, *seen, action="discount")

    worker = take()
    seen = [product.read(worker, ""), product.read(worker, "offer")]
    discount(*seen)
    product.add_offer()
    product.decide("approve")

    # Neither a list nor the direct read from before the conflict shows the offer.
    seen.append(product.read(worker := take(), "", *seen))
    assert f"based: offer/{product.id}. Read" in discount(*seen).text
    seen.append(product.read(worker, "", *seen))
    assert discount(*seen).is_held and worker.finish().error == "Unfinished" and not product.pending

    if ending == "new conversation":
        seen = from_the_top(worker := take(), product)
    else:
        seen.append(product.read(worker := take(), "", *seen))
        assert discount(*seen, product.read(worker, "", *seen)).is_held and not product.pending
    if ending == "stored conversation":
        assert worker.finish().unapplied == [("conflict", 0)]
        return
    if ending == "direct read":
        seen.append(product.read(worker, "offer", *seen))

    assert "awaits" in discount(*seen).text
    product.decide("approve")
    discount(*from_the_top(worker := take(), product))
    assert product.price == 90 and worker.finish().unapplied == []


@pytest.mark.matrix
@BOTH_WAYS
@pytest.mark.parametrize("is_offer_read", [False, True])
def test_a_request_that_the_cluster_shortens_hides_no_change(take, shop, stock, product, via, is_offer_read):
    worker = take()
    seen = [product.read(worker, "")]
    product.add_offer()
    seen += [product.read(worker, "offer")] if is_offer_read else []
    seen += [Product(stock, Order(shop), via).read(worker) for _ in range(15)]
    product.save(worker, 90, *seen, action="discount")
    product.decide("approve")

    seen.append(product.read(worker := take(), "", *seen))
    saved = product.save(worker, 90, *seen, action="discount")
    assert product.price == (90 if is_offer_read else 100), saved.text


@pytest.mark.matrix_except("typescript-*")
@pytest.mark.parametrize("via", first_in_ci("guard", "gateway"))
def test_a_plain_step_passes_a_position_on_and_binds_its_approval(take, product):
    worker = take()

    def discount():
        write = product.post(90, "discount") | {"position": product.get("")}
        return worker.send("unwrapped", body={"step": "discount", "effect": write})

    discount()
    product.decide("approve")
    product.edit()
    assert "412" in discount().text and product.price == 200

    discount()
    product.decide("approve")
    discount()
    assert product.price == 90


@pytest.mark.matrix_except("typescript-*")
@pytest.mark.parametrize("client", first_in_ci(None, "requests", "async"))
def test_a_declared_read_can_search_but_not_write(take, product, client):
    worker, declared = take(), {"method": "POST", "read": True, "client": client}
    assert "428" in worker.call("read", [product.post(1) | declared]).text
    product.save(worker, 90, worker.call("read", [product.get("") | declared]), client=client)
    assert product.price == 90 and worker.finish().unapplied == []


@pytest.mark.matrix
@BOTH_WAYS
def test_a_create_permits_a_save(take, product):
    product.delete()
    worker = take()
    saved = product.save(worker, 80, product.save(worker, 90))
    assert product.price == 80
    product.edit()
    assert "412" in product.save(worker, 70, saved).text


@pytest.mark.matrix
def test_a_404_that_raises_is_a_direct_read_for_later_replies(take, product):
    worker = take()
    listed = product.read(worker, "")
    product.delete()
    assert worker.call("read", [product.get()], listed, reply="a").error
    assert "412" in worker.call("save", [product.post(90)], listed, reply="a", position=1).text
    assert not worker.call("save", [product.post(90)], listed).error


@pytest.mark.matrix
def test_an_older_checkpoint_loses_its_writer(take, product):
    worker = take()
    seen = [product.save(worker, 90, product.read(worker, ""))]
    product.save(worker, 80, *seen)
    worker = take()
    assert "412" in product.save(worker, 70, *seen, product.save(worker, 70, *seen)).text


@pytest.mark.matrix
@BOTH_WAYS
@pytest.mark.parametrize("price", [100, 200])
def test_a_position_outlives_its_job(take, order, product, price):
    worker = take()
    listed = product.read(worker, "")
    worker.finish()
    product.edit(price)
    order.assign_next()
    product.save(take(), 90, listed)
    assert product.price == {100: 90, 200: 200}[price]


@pytest.mark.matrix
@pytest.mark.parametrize("is_reread", [False, True])
def test_another_write_to_its_url_closes_a_conflict_only_after_a_read(take, shop, stock, is_reread):
    product, other = (Product(stock, Order(shop), "guard") for _ in range(2))
    worker = take(order := Order(shop, f"product/{product.id}", f"product/{other.id}"))
    listed = product.read(worker, "")
    other.edit()
    product.save(worker, 90, listed, json={"value": 90, "others": [other.id]})
    assert not product.save(worker, 80, listed, other.read(worker, "price" if is_reread else "")).error
    if worker.finish().error:
        take(order).finish()
    assert order.is_finished == is_reread


@pytest.mark.matrix
@BOTH_WAYS
def test_a_tools_own_etag_is_no_read(take, product):
    worker = take()
    product.edit()
    unread = product.save(worker, 90, etag=product.get())
    assert "has not read" in unread.text and product.price == 200

    product.save(worker, 180, product.read(worker), etag=product.get())
    assert product.price == 180 and not worker.finish().error
