"""CI holds the common write to a budget. `pytest -s` prints its cost.

PostgreSQL sets up each function and query again in each transaction, so their number decides that cost.
A new check should stay behind a test that the common write does not pass, and not raise the budget.
"""

import psycopg
import pytest

from guard.sql.support import migrations, value

from .common_write import ITEMS, UPDATE, read, send
from .support import dsn_of

MAX_CALLS, MAX_SCANS = 42, 24
# The calls and scans that a checked read of another resource adds: the first one, and each after it.
FIRST_READ, NEXT_READ = (19, 15), (5, 6)

CALLS = "SELECT coalesce(sum(calls), 0) FROM pg_stat_xact_user_functions WHERE schemaname = 'ringfence'"
SCANS = """SELECT sum(pg_stat_get_xact_numscans(oid)) FROM pg_class
    WHERE relnamespace = 'ringfence'::regnamespace"""
# A sequential scan counts for the table, and an index scan for its index. This query reads neither.
ROWS_READ = "SELECT sum(pg_stat_get_xact_tuples_returned(id)) FROM unnest('{{{}}}'::oid[]) AS id"
GROWING = """SELECT string_agg(indrelid || ',' || indexrelid, ',') FROM pg_index
    WHERE indrelid = ANY ('{pg_class, pg_constraint, pg_trigger, ringfence.protected_tables}'::regclass[])"""


@pytest.fixture
def database(empty, cleanup):
    """The database is new, because the past of the shared one can add a query."""
    empty.execute(migrations() + ITEMS)
    superuser = cleanup.enter_context(psycopg.connect(dsn_of(empty, "postgres"), autocommit=True))
    superuser.execute("SET track_functions = 'pl'")
    return superuser


def cost_of_write(database: psycopg.Connection, counter: str, *further_reads: str) -> int:
    """Return the lowest of four, because a write may also have to plan its queries, or compact."""
    costs = []
    for _ in range(4):
        positions = read(database, *further_reads)
        with database.transaction():
            before = value(database, counter)
            result = send(
                database, positions, lambda: database.execute(f"{UPDATE} SELECT ringfence.checkpoint()")
            )
            assert result["written"]
            costs.append(value(database, counter) - before)
    return int(min(costs))


def test_the_common_write_stays_within_its_budget(database):
    calls, scans = cost_of_write(database, CALLS), cost_of_write(database, SCANS)
    print(f"the common write: {calls} calls of PL/pgSQL functions, and {scans} scans of the guard's tables")
    assert 0 < calls <= MAX_CALLS and 0 < scans <= MAX_SCANS


@pytest.mark.matrix
def test_further_reads_stay_within_their_budget(database, empty):
    empty.execute("""CREATE TABLE customers (id integer PRIMARY KEY);
        INSERT INTO customers SELECT generate_series(1, 8);
        SELECT ringfence.protect('customers', 'customer/{id}')""")
    reads = [f"customer/{number}" for number in range(1, 9)]
    for counter, first, each in zip((CALLS, SCANS), FIRST_READ, NEXT_READ, strict=True):
        none, one, eight = (cost_of_write(database, counter, *reads[:count]) for count in (0, 1, 8))
        print(f"with 0, 1 and 8 further reads: {none}, {one} and {eight}")
        assert 0 < one - none <= first and 0 < eight - one <= 7 * each


@pytest.mark.matrix
def test_the_common_write_reads_nothing_about_other_tables(database, empty):
    rows_read = ROWS_READ.format(value(database, GROWING))
    before = cost_of_write(database, rows_read)
    for number in range(10):
        empty.execute(f"""CREATE TABLE plain_{number} (id integer PRIMARY KEY CHECK (id > 0));
            CREATE TABLE kept_{number} (id integer PRIMARY KEY);
            SELECT ringfence.protect('kept_{number}', 'kept/{number}/{{id}}')""")
    assert 0 < cost_of_write(database, rows_read) <= before
