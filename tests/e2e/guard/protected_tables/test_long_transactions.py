"""People's edits continue while `migrate`, `protect` or `unprotect` waits for a long transaction."""

from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from ringfence.guard import migrate

from guard.sql.grants import await_block
from guard.sql.support import migrations, value

from .support import PROTECT, TABLES, edit

SCHEMA_AT_17 = migrations("000*") + migrations("001[0-7]*")
CHANGES = {
    "migrate": (SCHEMA_AT_17 + PROTECT, migrate),
    "protect": (migrations(), lambda database: database.execute(PROTECT)),
    "unprotect": (
        migrations() + PROTECT,
        lambda database: database.execute("SELECT ringfence.unprotect('notes')"),
    ),
}


@pytest.fixture(params=CHANGES)
def change(request, empty):
    schema, change = CHANGES[request.param]
    empty.execute(TABLES)
    empty.execute(schema)
    return change


@pytest.fixture
def connect(empty, cleanup):
    return lambda: cleanup.enter_context(psycopg.connect(empty.info.dsn, autocommit=True))


@pytest.mark.matrix_except("migrate")
def test_person_edits_while_the_change_waits_and_it_completes_afterwards(empty, connect, change):
    def change_in_own_transaction():
        with empty.transaction():
            empty.execute("SET LOCAL lock_timeout = '5min'")
            change(empty)
            return value(empty, "SHOW lock_timeout")

    report, person, pid = connect(), connect(), empty.info.backend_pid
    person.execute("SET lock_timeout = '10s'")
    with ThreadPoolExecutor() as pool, report.transaction():
        report.execute(edit(1))
        changed = pool.submit(change_in_own_transaction)
        await_block(report, pid)
        person.execute(edit(2))
        assert not changed.done()
    assert changed.result() == "5min"
    assert value(
        person, "SELECT max(step) = ringfence.last_step() AND max(step) > 17 FROM ringfence.migrations"
    )


@pytest.mark.matrix
def test_change_gives_up_at_the_caller_s_lock_timeout(empty, connect, change):
    empty.execute("SET lock_timeout = '200ms'")
    with (report := connect()).transaction():
        report.execute(edit(1))
        with pytest.raises(psycopg.errors.LockNotAvailable, match="pg_stat_activity, and try again"):
            change(empty)
    assert value(empty, "SHOW lock_timeout") == "200ms"
    change(empty)


@pytest.mark.matrix
@pytest.mark.parametrize("change", ["migrate"], indirect=True)
def test_statement_timeout_does_not_end_the_retries_of_a_migration(empty, connect, change):
    empty.execute("SET lock_timeout = '1s'; SET statement_timeout = '500ms'")
    with (report := connect()).transaction():
        report.execute(edit(1))
        with pytest.raises(psycopg.errors.LockNotAvailable, match="pg_stat_activity, and try again"):
            change(empty)

    with empty.transaction():
        change(empty)
        assert value(empty, "SHOW statement_timeout") == "500ms"
    assert value(empty, "SHOW statement_timeout") == "500ms"


@pytest.mark.matrix
@pytest.mark.parametrize("change", ["migrate"], indirect=True)
def test_deadlock_with_the_caller_s_own_lock_is_not_retried(empty, connect, change):
    """No retry can release that lock. The person looks for a deadlock only once, before there is one."""
    person = connect()
    pid = person.info.backend_pid
    with ThreadPoolExecutor() as pool, person.transaction():
        person.execute(edit(1))
        with pytest.raises(psycopg.errors.DeadlockDetected), empty.transaction():
            empty.execute("SET LOCAL lock_timeout = '10s'; ALTER TABLE comments ADD title text")
            edited = pool.submit(person.execute, edit(11, "comments"))
            await_block(empty, pid)
            empty.execute("SELECT pg_sleep_for(current_setting('deadlock_timeout')::interval * 1.2)")
            change(empty)
        edited.result()
