"""With `reads=checked`, a resource that the caller has read directly counts as one of the write's rows."""

import uuid
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from guard.sql.support import value
from harness import wait_until

from .common_write import ITEMS, UPDATE, send
from .shop import SHOP, STALE, checked, position
from .support import OK, admit, edit, grant_for, guarded, observe, transaction, write

PRICE = "UPDATE products SET price = price + 1 WHERE id = {}"
ENABLE = "ALTER TABLE products ENABLE TRIGGER USER"
WAITS = "SELECT count(*) FROM pg_locks WHERE NOT granted"


@pytest.fixture(autouse=True)
def seen(agent):
    agent.execute(SHOP + ITEMS)
    # With stamped tables, `item_write` takes the path of `plain_reads.sql`.
    agent.execute("SELECT ringfence.stamp_tables('item/1'), ringfence.stamp_tables('product/1')")
    return position(agent)


def header(seen, *reads, flag="reads=checked"):
    items = [seen, *(f"{name}={seen}" for name in reads), flag, f"writer={uuid.uuid4().hex}"]
    return ",".join(filter(None, items))


def note_write(positions, **fields):
    return checked(positions, resource="note/1", grant=grant_for("note/1").claims) | fields


def item_write(agent, positions, handler=UPDATE):
    with transaction(agent) as result:
        result |= send(agent, positions, lambda: agent.execute(handler))
    return result


@pytest.mark.matrix_except("edit")
@pytest.mark.parametrize(
    ("read", "change"),
    [
        ("product/1", PRICE.format(1)),
        ("product/1", "DELETE FROM products WHERE id = 1"),
        ("product/9", "INSERT INTO products VALUES (9)"),
        ("product/1", "UPDATE stock SET shelf = shelf + 1 WHERE id = 1"),
    ],
    ids=["edit", "deletion", "absent", "child"],
)
def test_change_of_a_read_resource_outside_the_lease_conflicts(agent, person, seen, read, change):
    person.execute(change)
    result = item_write(agent, header(seen, "item/1", read))
    assert (result["outcome"], result["resources"]) == (STALE, [read])
    assert "changes" not in result
    assert result["detail"].endswith("based; read again, and check whether your change is still needed")

    assert item_write(agent, header(seen, "item/1", read, flag=""))["outcome"] == OK
    assert item_write(agent, header(position(agent), "item/1", read))["outcome"] == OK


@pytest.mark.matrix
def test_reads_of_other_resources_and_databases_do_not_conflict(agent, person, seen):
    person.execute(PRICE.format(1))
    other_id = "0000" if seen[11:15] != "0000" else "0001"
    elsewhere = f"product/1={seen[:11]}{other_id}{seen[15:]},reads=checked"
    assert (
        item_write(agent, header(seen, "product/2", "product/9", "config/1", flag=elsewhere))["outcome"] == OK
    )


@pytest.mark.matrix_except("item/2")
@pytest.mark.parametrize("read", ["item/1", "item/2"])
def test_change_during_the_handler_conflicts(agent, person, seen, read):
    with transaction(agent) as result:
        send(agent, header(seen, read), lambda: person.execute("UPDATE items SET cents = 5"))
    assert (result["outcome"], result["resources"]) == (STALE, [read])


@pytest.mark.matrix_except("edit-False")
@pytest.mark.parametrize("checks_early", [False, True])
@pytest.mark.parametrize(
    ("read", "change"),
    [
        ("product/1", PRICE.format(1)),
        ("product/01", PRICE.format(1)),
        ("product/09", "INSERT INTO products VALUES (9)"),
        ("product/1", f"ALTER TABLE products DISABLE TRIGGER USER; {PRICE.format(1)}; {ENABLE}"),
    ],
    ids=["edit", "spelling", "absent", "no trigger"],
)
def test_change_beside_a_plain_update_conflicts(agent, person, seen, read, change, checks_early):
    def handle():
        agent.execute(UPDATE)
        person.execute(change)
        if checks_early:
            agent.execute("SELECT ringfence.checkpoint()")
            pytest.fail("the handler was not stopped")

    with transaction(agent) as result:
        send(agent, header(seen, "product/2", read), handle)
    assert result["outcome"] == STALE


@pytest.mark.matrix
def test_read_that_is_older_than_the_general_position_counts(agent, person, seen):
    person.execute(PRICE.format(1))
    positions = header(position(agent), "product/2", flag=f"product/1={seen},reads=checked")
    assert item_write(agent, positions, "SELECT 1 / 0")["outcome"] == STALE


@pytest.mark.matrix
def test_plain_update_locks_its_reads_again_after_a_rollback(agent, person, seen):
    handler = f"{UPDATE} SAVEPOINT s; SELECT ringfence.checkpoint(); ROLLBACK TO s"
    with agent.transaction():
        send(agent, header(seen, "product/1"), lambda: agent.execute(handler))
        for table in ("products", "stock"):
            with pytest.raises(psycopg.errors.LockNotAvailable):
                person.execute(f"SELECT FROM {table} WHERE id = 1 FOR NO KEY UPDATE NOWAIT")


@pytest.mark.matrix
def test_plain_update_yields_to_an_open_insertion_into_what_it_has_read(agent, connect):
    agent.execute("""CREATE TABLE tags (product integer); CREATE INDEX ON tags (product);
        SELECT ringfence.protect('tags', 'product/{product}'); SELECT ringfence.stamp_tables('product/1')""")
    seen = position(agent)
    first = checked(header(seen, "item/2"), resource="product")
    observe(agent, grant_for("product/**", "offer/**"))
    observe(agent, grant_for("item/1"))
    other = connect()
    with agent.transaction():
        admitted = admit(agent, first)
        agent.execute("INSERT INTO tags VALUES (1)")
        admitted.finish()
        assert item_write(other, header(seen, "product/1"))["outcome"] == "busy"
    assert item_write(other, header(seen, "product/1"))["outcome"] == STALE


@pytest.mark.matrix
def test_deletion_of_the_routes_own_resource_conflicts_before_the_handler(agent, person, seen):
    person.execute("DELETE FROM items WHERE id = 1")
    assert item_write(agent, header(seen, "item/1"), "SELECT 1 / 0")["outcome"] == STALE


def test_approval_from_before_the_change_does_not_count(agent, person, seen):
    person.execute(PRICE.format(1))
    now = position(agent)
    result = write(agent, note_write(header(now, "product/1"), approval={"read_positions": seen}))
    assert result["outcome"] == STALE and "needs a new approval" in result["detail"]
    assert (
        write(agent, note_write(header(now, "product/1"), approval={"read_positions": now}))["outcome"] == OK
    )


def test_external_effect_is_checked_before_it_begins(agent, person, seen):
    person.execute(PRICE.format(1))
    with transaction(agent) as result:
        admit(agent, note_write(header(seen, "product/1"), check_positions=False, deadline_ms=1000))
    assert result["outcome"] == STALE


def test_one_of_two_writes_that_have_read_each_others_resource_passes(agent, person, connect, seen):
    first, second = (checked(header(seen, "product/1", "product/2"), resource=f"product/{n}") for n in (1, 2))
    observe(agent, grant_for("product/**", "offer/**"))

    with ThreadPoolExecutor() as pool, guarded(agent, first) as result:
        agent.execute(PRICE.format(1))
        other = pool.submit(write, connect(), second, PRICE.format(2))
        wait_until("the second write waits", lambda: other.done() or value(person, WAITS))

    assert (result["outcome"], other.result()["outcome"]) == (OK, STALE)
    assert other.result()["changes"][0]["edits"][0]["columns"] == ["products.price"]


@pytest.mark.matrix_except("edit")
@pytest.mark.parametrize("statement", [PRICE, "INSERT INTO products VALUES (1{})"], ids=["edit", "creation"])
def test_write_yields_to_an_open_one_that_changes_what_it_has_read(agent, connect, seen, statement):
    reads = ("product/1", "product/2", "product/11", "product/12")
    first, second = (checked(header(seen, *reads), resource="product") for _ in range(2))
    observe(agent, grant_for("product/**", "offer/**"))
    other = connect()

    with agent.transaction():
        admitted = admit(agent, first)
        agent.execute(statement.format(1))
        admitted.finish()
        second["resource"] = "offer"
        assert write(other, second, statement.format(2))["outcome"] == "busy"
    assert write(other, second, statement.format(2))["outcome"] == STALE


@pytest.mark.matrix
def test_writes_that_have_only_read_the_same_resource_do_not_wait(agent, connect, seen):
    observe(agent, grant_for("note/**"))
    claims = grant_for("note/**").claims
    first, second = (
        checked(header(seen, f"note/{n}", "product/1"), resource=f"note/{n}", grant=claims) for n in (1, 2)
    )
    with agent.transaction():
        admitted = admit(agent, first)
        agent.execute(edit(1))
        admitted.finish()
        assert write(connect(), second, edit(2))["outcome"] == OK
