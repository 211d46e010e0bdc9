"""A row that a write has only read, and that its lease has as `shared`, must not have changed either."""

import psycopg
import pytest

from guard.sql.grants import Grant

from .common_write import ITEMS, UPDATE, send
from .shop import SHOP, STALE, checked, direct_read, position
from .support import (
    OK,
    admit,
    edit,
    guarded,
    transaction,
    version,
    write,
)

PRICE = "UPDATE products SET price = price + 1 WHERE id = 1"
SALE = "UPDATE products SET quantity = quantity - 1 WHERE id = 1"
SHELVE = "UPDATE stock SET shelf = shelf + 1 WHERE id = 1"


@pytest.fixture(autouse=True)
def seen(agent):
    agent.execute(SHOP)
    return position(agent)


def grant(shared="product/1"):
    return Grant("cluster", 1, {"note/1": "x", shared: "s"})


def note_write(*items, shared="product/1", **fields):
    return checked(*items, resource="note/1", grant=grant(shared).claims) | fields


def outcome(agent, attempt):
    return write(agent, attempt)["outcome"]


@pytest.mark.matrix_except("UPDATE products*")
@pytest.mark.parametrize("change", [PRICE, SHELVE, "DELETE FROM products WHERE id = 1"])
def test_change_conflicts_until_a_direct_read_or_a_new_run(agent, person, seen, change):
    assert outcome(agent, note_write(seen, shared="product/2")) == OK
    seen = position(agent)
    person.execute(change)

    with transaction(agent) as result:
        admit(agent, note_write(seen))
    assert (result["sqlstate"], result["resources"]) == ("RF412", ["product/1"])
    assert result["changes"][0]["edits"][0]["actor"] == "app_owner"
    assert "`shared`" in result["detail"] and "inside `retry_on_conflict`" in result["detail"]

    assert outcome(agent, note_write(seen, f"product/1={position(agent)}")) == OK
    assert outcome(agent, note_write(position(agent))) == OK


@pytest.mark.matrix
def test_creation_of_a_row_that_was_absent_conflicts(agent, person, seen):
    person.execute("INSERT INTO products VALUES (9)")
    assert outcome(agent, note_write(seen, shared="product/9")) == STALE


@pytest.mark.matrix
def test_subtree_and_other_resources_do_not_conflict(agent, person, seen):
    person.execute(PRICE)
    for shared in ("product/**", "product/1/**", "product/2", "product/x", "config/1"):
        assert outcome(agent, note_write(seen, "writer=" + "a" * 32, shared=shared)) == OK, shared


def test_compact_grant_is_checked(agent, person, seen):
    assert outcome(agent, note_write(seen)) == OK
    seen = position(agent)
    person.execute(PRICE)

    attempt = note_write(seen)
    attempt["grant"] |= {
        "scopes": [{"s": "note/1", "m": "x"}],
        "groups": [{"s": "product", "m": "s", "n": ["1"]}],
    }
    assert outcome(agent, attempt) == STALE


@pytest.mark.matrix
def test_independent_column_conflicts_unless_it_is_disregarded(agent, person, seen):
    person.execute(SALE)
    assert outcome(agent, note_write(seen)) == STALE
    assert outcome(agent, note_write(seen, disregards_independent=True)) == OK


@pytest.mark.matrix_except("False")
@pytest.mark.parametrize("checks_early", [False, True])
def test_change_during_the_handler_conflicts(agent, person, seen, checks_early):
    with guarded(agent, note_write(seen)) as result:
        agent.execute(edit(1))
        person.execute(PRICE)
        if checks_early:
            agent.execute("SELECT ringfence.checkpoint()")
            pytest.fail("the handler was not stopped")
    assert (result["outcome"], result["resources"]) == (STALE, ["product/1"])


@pytest.mark.matrix
def test_plain_update_is_checked_before_and_after_its_handler(agent, person):
    def item_write(positions, handle):
        with transaction(agent) as result:
            send(agent, positions, handle, Grant("cluster", 1, {"item/1": "x", "product/1": "s"}))
        return result["outcome"]

    agent.execute(ITEMS + "SELECT ringfence.stamp_tables('item/1'), ringfence.stamp_tables('product/1')")
    seen = position(agent)
    assert item_write(seen, lambda: (agent.execute(UPDATE), person.execute(SHELVE))) == STALE
    assert item_write(seen, lambda: pytest.fail("the handler ran")) == STALE
    assert item_write(position(agent), lambda: agent.execute(UPDATE)) == OK


def test_write_yields_to_an_uncommitted_change(agent, person, seen):
    with person.transaction(force_rollback=True):
        person.execute(PRICE)
        assert outcome(agent, note_write(seen)) == "busy"
    assert outcome(agent, note_write(seen)) == OK


@pytest.mark.matrix_except("protected")
@pytest.mark.parametrize("is_protected", [True, False], ids=["protected", "own version column"])
def test_rows_stay_locked_until_the_commit_but_not_against_other_readers(agent, person, seen, is_protected):
    attempt = note_write(seen, compare=is_protected, check_positions=is_protected)
    with agent.transaction():
        admitted = admit(agent, attempt)
        if is_protected:
            admitted.finish()
        for table in ("products", "stock"):
            person.execute(f"SELECT FROM {table} WHERE id = 1 FOR SHARE NOWAIT")
            with pytest.raises(psycopg.errors.LockNotAvailable):
                person.execute(f"SELECT FROM {table} WHERE id = 1 FOR NO KEY UPDATE NOWAIT")
        if not is_protected:
            admitted.finish()
    person.execute(PRICE)


def test_external_effect_is_checked_before_it_begins(agent, person, seen):
    person.execute(PRICE)
    with transaction(agent) as result:
        admit(agent, note_write(seen, check_positions=False, deadline_ms=1000))
    assert result["outcome"] == STALE


def test_approval_from_before_the_change_does_not_count(agent, person, seen):
    person.execute(PRICE)
    attempt = note_write(seen, direct_read(agent, "product/1"), approval={"read_positions": seen})
    result = write(agent, attempt)
    assert result["outcome"] == STALE and "needs a new approval" in result["detail"]
    assert outcome(agent, attempt | {"approval": {"read_positions": attempt["positions"]}}) == OK


@pytest.mark.matrix_except("True")
@pytest.mark.parametrize("checks_positions", [True, False])
def test_version_cannot_stand_in_for_a_position(agent, seen, checks_positions):
    def versioned(*items, **fields):
        expected = [str(version(agent))]
        return note_write(*items, expected_versions=expected, check_positions=checks_positions, **fields)

    assert outcome(agent, versioned()) == "invalid_precondition"
    assert outcome(agent, versioned(seen)) == OK
    assert outcome(agent, versioned(shared="config/1")) == OK


@pytest.mark.matrix
def test_service_needs_no_privilege_on_the_table_that_it_locks(agent, superuser, seen):
    superuser.execute("""
        BEGIN; CREATE ROLE note_writer; GRANT USAGE ON SCHEMA ringfence TO note_writer;
        GRANT ALL ON ALL TABLES IN SCHEMA ringfence TO note_writer; GRANT ALL ON notes TO note_writer;
        SET LOCAL ROLE note_writer""")
    assert outcome(superuser, note_write(seen)) == OK
    superuser.execute("ROLLBACK")
