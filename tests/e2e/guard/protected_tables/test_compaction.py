"""Compaction keeps a resource's records few, and changes no verdict of a run that is still writing."""

import pytest

from guard.sql.support import value

from .shop import SHOP, STALE, checked, direct_read, position
from .support import MAINTAIN, OK, begin, version, write

EDIT = "UPDATE products SET price = price + 1 WHERE id = 1;"
SHELVE = "UPDATE stock SET shelf = shelf + 1 WHERE id = 1;"
RECORDS = "SELECT count(*) FROM ringfence.changes WHERE resource = 'product/1'"
WRITER, OTHER = "writer=" + "a" * 32, "writer=" + "b" * 32


@pytest.fixture(autouse=True)
def shop(agent):
    agent.execute(SHOP)


def save(agent, *items, handler=EDIT, compacts=False, **fields):
    begin(agent, "READ COMMITTED", compacts)
    result = write(agent, checked(*items, **fields), handler)
    agent.execute("COMMIT")
    return result["outcome"]


def as_person(person, script):
    begin(person, "READ COMMITTED", compacts=False)
    person.execute(script + "COMMIT")


@pytest.mark.matrix_except("False")
@pytest.mark.parametrize("edit_is_seen", [True, False])
def test_maintenance_keeps_the_writer_of_a_run_apart(agent, person, edit_is_seen):
    as_person(person, SHELVE * 9)
    seen = position(agent)
    as_person(person, "" if edit_is_seen else SHELVE)
    for _ in range(10):
        assert save(agent, seen, WRITER, check_positions=edit_is_seen) == OK

    before = version(agent, "product/1")
    person.execute(MAINTAIN)
    assert (value(person, RECORDS), version(agent, "product/1")) == (2, before)
    assert save(agent, seen, OTHER) == STALE
    assert save(agent, seen, WRITER) == (OK if edit_is_seen else STALE)


def test_a_sum_of_own_changes_does_not_offset_those_of_others(agent, person):
    for _ in range(9):
        assert save(agent, position(agent), WRITER) == OK
    read = direct_read(agent, "product/1")
    # With one more save, the sum weighs as much as the changes since the read.
    as_person(person, SHELVE * 9)
    assert save(agent, position(agent), WRITER) == OK
    assert save(agent, read, WRITER, handler=MAINTAIN + EDIT) == STALE


@pytest.mark.matrix_except("product/1")
@pytest.mark.parametrize("resource", ["product", "product/1"])
def test_agents_compact_the_rows_that_they_write(agent, resource):
    first, before = position(agent), version(agent, "product/1")
    for number in range(9):
        assert save(agent, position(agent), f"writer={number:032}", resource=resource) == OK
    seen = position(agent)
    for compacts in [False] * 9 + [True]:
        assert save(agent, seen, WRITER, resource=resource, compacts=compacts) == OK

    # The sums of this run and of the others, and the last two saves.
    assert (value(agent, RECORDS), version(agent, "product/1")) == (4, before + 19)
    assert save(agent, first, WRITER, resource=resource) == STALE
    assert save(agent, seen, OTHER, resource=resource) == STALE
    assert save(agent, seen, WRITER, resource=resource) == OK


@pytest.mark.matrix
def test_records_far_behind_a_sum_are_merged_later(agent, person):
    for _ in range(3):
        as_person(person, SHELVE * 9)
        person.execute("DO $$ BEGIN FOR i IN 1..300 LOOP PERFORM txid_current(); COMMIT; END LOOP; END $$")
        assert save(agent, position(agent), WRITER, compacts=True) == OK
    assert value(agent, RECORDS) <= 4


def test_compacting_write_conflicts_with_the_records_that_it_merges(agent, person):
    seen = position(agent)
    as_person(person, SHELVE * 9)
    assert save(agent, position(agent), WRITER) == OK
    assert save(agent, seen, WRITER, compacts=True) == STALE


@pytest.mark.matrix
def test_compacting_write_has_seen_the_changes_beside_an_open_transaction(agent, person, connect):
    with connect().transaction() as slow:
        slow.connection.execute("SELECT txid_current()")
        as_person(person, SHELVE * 9)
        seen = position(agent)
    assert save(agent, seen, WRITER, compacts=True) == OK
    assert save(agent, seen, WRITER) == OK


@pytest.mark.matrix
def test_row_trigger_compacts_only_a_share_of_a_bulk_statement(person):
    person.execute("DROP TRIGGER ringfence_statement_update ON products")
    bulk = "UPDATE products SET price = price + 1 WHERE id > 4;"
    as_person(person, "INSERT INTO products SELECT generate_series(5, 1004);" + bulk * 8)
    for compacts in (False, True):
        begin(person, "READ COMMITTED", compacts)
        person.execute(bulk)
        sums = value(person, "SELECT count(*) FROM ringfence.changes WHERE newest IS NOT NULL")
        person.execute("ROLLBACK")
        assert 15 < sums < 200
