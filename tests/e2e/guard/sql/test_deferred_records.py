"""`ringfence.enter` inserts no record, yet excludes the same writes as `judge` in a released guard."""

from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from .grants import COMPLETE, Grant, await_block, by_enter, by_judge, enter, repeated
from .support import judge, value


@pytest.fixture
def grant(connect, name):
    return repeated(connect(), Grant(name, 5, {"a/**": "x"}))


@pytest.mark.matrix_except("key-by_enter-*", "business_key-by_enter-True")
@pytest.mark.parametrize("commits", [False, True])
@pytest.mark.parametrize("copy", [by_enter, by_judge])
@pytest.mark.parametrize("shared", ["key", "business_key"])
def test_copy_waits_for_the_handler_and_runs_only_after_a_rollback(connect, grant, shared, copy, commits):
    first, second, attempt = connect(), connect(), grant.attempt(**{shared: "same"})
    pid = second.info.backend_pid
    with ThreadPoolExecutor() as pool, first.transaction(force_rollback=not commits):
        is_deferred = "record_deferred" in enter(first, attempt)
        assert is_deferred == (shared == "key")
        admitted = pool.submit(copy, second, grant, **{shared: "same"})
        await_block(first, pid)
        value(first, COMPLETE if is_deferred else "SELECT ringfence.finish(%s, 200)", attempt)
    assert admitted.result() != commits


def test_copy_waits_for_a_released_guard(connect, grant):
    first, second, attempt = connect(), connect(), grant.attempt()
    pid = second.info.backend_pid
    with ThreadPoolExecutor() as pool, first.transaction():
        assert judge(first, attempt) == "permitted"
        verdict = pool.submit(enter, second, attempt)
        await_block(first, pid)
        value(first, "SELECT ringfence.finish(%s, 200)", attempt)
    assert verdict.result()["outcome"] == "replayed"


@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
def test_stricter_isolation_is_rejected(connect, grant, level):
    database = connect()
    database.execute(f"BEGIN ISOLATION LEVEL {level}")
    with pytest.raises(psycopg.DatabaseError, match="READ COMMITTED"):
        enter(database, grant.attempt())


@pytest.mark.parametrize("statement", ["SELECT", "RESET ALL", "SAVEPOINT a; ROLLBACK TO a"])
def test_commit_needs_the_record(connect, grant, statement):
    database, attempt = connect(), grant.attempt()
    with pytest.raises(psycopg.DatabaseError, match="not finished"), database.transaction():
        enter(database, attempt)
        database.execute(statement)
    with database.transaction():
        enter(database, attempt)
        database.execute(statement)
        value(database, COMPLETE, attempt)
    # A pooler may give the session to another client.
    assert value(database, "SELECT count(*) FROM pg_cursors WHERE is_holdable") == 0


def test_record_needs_an_admission_that_was_not_rolled_back(connect, grant):
    database, attempt = connect(), grant.attempt()
    with pytest.raises(psycopg.DatabaseError, match="has ended"), database.transaction():
        with database.transaction(force_rollback=True):
            enter(database, attempt)
        value(database, COMPLETE, attempt)


def test_handler_can_make_a_guarded_write_only_to_another_resource(connect, grant):
    database, attempt = connect(), grant.attempt()
    with database.transaction():
        enter(database, attempt)
        assert enter(database, grant.attempt())["error"] == "operation_in_progress"
        assert by_enter(database, grant, resource="a/other")
        value(database, COMPLETE, attempt)
        assert by_enter(database, grant)
