"""The common write changes one row, and has a read position and a receipt. `pytest -s` prints its cost.

PostgreSQL sets up each function and query again in each transaction, so their number decides that cost.
A new check should stay behind a test that the common write does not pass, and not raise the budget.
"""

import psycopg

from guard.sql.support import migrations, value

from .shop import checked, direct_read, position
from .support import CONCLUDE, PROTECT, TABLES, admit, dsn_of, edit, grant_for

MAX_CALLS, MAX_SCANS = 107, 54

# Only PostgreSQL 18 calls `reject_virtual_key`.
CALLS = """SELECT coalesce(sum(calls), 0) FROM pg_stat_xact_user_functions
    WHERE schemaname = 'ringfence' AND funcname <> 'reject_virtual_key'"""
SCANS = """SELECT sum(pg_stat_get_xact_numscans(oid)) FROM pg_class
    WHERE relnamespace = 'ringfence'::regnamespace"""
CONSTRAINTS_READ = """SELECT pg_stat_get_xact_tuples_returned(indrelid)
        + sum(pg_stat_get_xact_tuples_returned(indexrelid))
    FROM pg_index WHERE indrelid = 'pg_constraint'::regclass GROUP BY indrelid"""


def cost_of_write(database: psycopg.Connection, counter: str) -> int:
    """Return the lowest of three, because a write may also have to plan its queries or bind its lease."""
    costs = []
    for _ in range(3):
        attempt = checked(
            position(database),
            direct_read(database, "note/1"),
            f"writer={1:032x}",
            grant=grant_for("note/1").claims,
            resource="note/1",
            check_tables=True,
        )
        with database.transaction():
            before = value(database, counter)
            verdict = admit(database, attempt)
            database.execute(f"{edit(1)} SELECT ringfence.check_so_far()")
            assert value(database, CONCLUDE, attempt, verdict)["written"]
            database.execute("SET CONSTRAINTS ALL IMMEDIATE")
            costs.append(value(database, counter) - before)
    return int(min(costs))


def test_the_common_write_stays_within_its_budget(empty):
    """The database is new, because the past of the shared one can add a query."""
    empty.execute(migrations() + TABLES + "SET CONSTRAINTS ALL IMMEDIATE;" + PROTECT)
    with psycopg.connect(dsn_of(empty, "postgres"), autocommit=True) as superuser:
        superuser.execute("SET track_functions = 'pl'")
        calls, scans = cost_of_write(superuser, CALLS), cost_of_write(superuser, SCANS)

    print(f"the common write: {calls} calls of PL/pgSQL functions, and {scans} scans of the guard's tables")
    assert 0 < calls <= MAX_CALLS and 0 < scans <= MAX_SCANS


def test_the_common_write_reads_no_constraints_of_other_tables(agent):
    agent.execute(f"CREATE TABLE other (n integer{', CHECK (n > 0)' * 50})")
    assert cost_of_write(agent, CONSTRAINTS_READ) < 50
