"""Writers outside the guard get no new error and no new wait."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from guard.sql.grants import await_block
from guard.sql.support import value

from .support import MAINTAIN, OK, begin, edit, guarded, request, version, write

LEVELS = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]
RECORDS = "SELECT count(*) FROM ringfence.changes WHERE resource = 'note/1'"
LOCKS = "SELECT count(*) FROM pg_locks WHERE pid = pg_backend_pid()"


def accumulate_records(database):
    begin(database, "READ COMMITTED", compacts=False)
    database.execute((edit(1) + edit(2)) * 20 + "COMMIT")


def test_roles_need_no_further_privileges(agent, person, superuser):
    superuser.execute("CREATE ROLE protect_clerk ROLE app_owner; CREATE ROLE protect_service ROLE app_owner")
    agent.execute("""
        GRANT ALL ON notes, comments TO protect_clerk, protect_service;
        GRANT USAGE ON SCHEMA ringfence TO protect_service;
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA ringfence TO protect_service;
        SET ROLE protect_service""")
    seen = version(agent)
    person.execute(f"SET ROLE protect_clerk; {edit(1)} TRUNCATE comments")
    assert write(agent, request(seen))["outcome"] == "stale_version"
    handler = f"SET ROLE protect_clerk; {edit(1)} {edit(2)} SET ROLE protect_service"
    assert write(agent, request(seen + 2, "note/1", "note/2"), handler)["outcome"] == OK


@pytest.mark.matrix_except("SERIALIZABLE")
@pytest.mark.parametrize("level", LEVELS)
def test_two_people_touch_parents_in_opposite_orders(connect, level):
    first, second = connect(), connect()
    accumulate_records(first)
    seen = version(first)
    begin(first, level)
    begin(second, level)
    for database, comment in [(first, 11), (second, 22), (first, 21), (second, 12)]:
        database.execute(edit(comment, "comments"))
    first.execute("COMMIT")
    second.execute("COMMIT")
    assert version(first) == seen + 2


@pytest.mark.matrix
@pytest.mark.parametrize("level", LEVELS)
def test_person_edits_a_sibling_after_a_commit_that_their_snapshot_misses(connect, level):
    first, second = connect(), connect()
    accumulate_records(first)
    seen = version(first)
    begin(first, level)
    begin(second, level)
    first.execute(edit(11, "comments") + "COMMIT")
    second.execute(edit(12, "comments") + "COMMIT")
    assert version(first) == seen + 2


@pytest.mark.matrix_except("0")
@pytest.mark.parametrize("handler_s", [0, 0.92])
def test_agent_is_the_victim_of_a_lock_cycle(agent, person, handler_s):
    """The person waits first, so PostgreSQL would abort the person after one second."""
    with ThreadPoolExecutor() as pool, person.transaction():
        person.execute(edit(11, "comments"))
        with guarded(agent, request(version(agent))) as result:
            agent.execute(edit(1))
            waiting = pool.submit(person.execute, edit(1))
            await_block(agent, person.info.backend_pid)
            agent.execute(
                "SELECT pg_sleep_until(query_start + %s * interval '1 s') FROM pg_stat_get_activity(%s)",
                [handler_s, person.info.backend_pid],
            )
            agent.execute(edit(11, "comments"))
        waiting.result()
    assert result["outcome"] == "busy"


@pytest.mark.matrix
def test_slow_agent_continues_if_no_one_waits(connect, superuser):
    agent = superuser
    agent.execute("SET deadlock_timeout = 100; SET ROLE app_owner")
    assert (
        write(agent, request(version(agent)), f"{edit(1)} SELECT pg_sleep(0.1); {edit(1)}")["outcome"] == OK
    )


@pytest.mark.matrix_except("READ COMMITTED")
@pytest.mark.parametrize("compactor", [*LEVELS[:2], "agent", "maintain"])
def test_compaction_keeps_the_version(person, compactor):
    accumulate_records(person)
    seen = version(person)
    if compactor == "agent":
        write(person, request(seen))
    elif compactor == "maintain":
        person.execute(MAINTAIN + edit(1))
    else:
        begin(person, compactor)
        person.execute(edit(1) + "COMMIT")
    assert (value(person, RECORDS), version(person)) == (2, seen + 1)


@pytest.mark.matrix
def test_bulk_statement_takes_no_lock_per_row(person):
    begin(person, "REPEATABLE READ")
    person.execute("INSERT INTO notes SELECT generate_series(4, 2000)")
    assert value(person, LOCKS) < 50


@pytest.mark.long
@pytest.mark.parametrize("table", ["notes", "comments"])
@pytest.mark.parametrize("is_guarded", [False, True])
def test_bulk_update_takes_linear_time(person, table, is_guarded):
    """Each note is a resource, while all comments belong to two."""
    person.execute("""INSERT INTO notes SELECT generate_series(100, 50099);
        INSERT INTO comments SELECT id, id % 2 + 1 FROM generate_series(100, 50099) AS id""")
    usage, costs = Path(f"/proc/{person.info.backend_pid}/schedstat"), []
    for rows in (5_000, 50_000):
        update = f"UPDATE {table} SET body = body || 'x' WHERE id < {rows + 100}"
        before_ns = int(usage.read_text().split()[0])
        begin(person, "READ COMMITTED")
        if is_guarded:
            assert write(person, request(None, "note/**", check_statements=True), update)["outcome"] == OK
        else:
            person.execute(update)
        person.execute("COMMIT")
        costs.append((int(usage.read_text().split()[0]) - before_ns) / rows)
    assert costs[1] < 3 * costs[0]


@pytest.mark.parametrize(("setting", "after", "is_free"), [("", "", True), ("none", "write", False)])
def test_statement_is_noted_and_keeps_its_locks_only_if_the_guard_asks(
    agent, superuser, setting, after, is_free
):
    """The handler's role has no privilege on the guard's schema, and its statement changes no row."""
    agent.execute("GRANT ALL ON notes TO pg_monitor")
    with superuser.transaction():
        superuser.execute(f"SET LOCAL ringfence.statements = '{setting}'; SET LOCAL ROLE pg_monitor")
        superuser.execute(f"SELECT pg_advisory_lock(7); {edit(9)} SELECT pg_advisory_unlock(7)")
        assert value(superuser, "SHOW ringfence.statements") == after
        assert value(agent, "SELECT pg_try_advisory_xact_lock(7)") == is_free
