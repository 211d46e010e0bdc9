"""A handler's advisory lock lasts until the guard's commit, and no longer."""

import inspect
from contextlib import suppress

import psycopg
import pytest
from ringfence import ConfigurationError
from ringfence.guard import Route
from ringfence.guard._database.coroutines import resolved, run_blocking
from sqlalchemy import text

from harness import wait_until

from .support import result

pytestmark = pytest.mark.anyio

LOCK, UNLOCK = "SELECT pg_advisory_lock({id})", "select PG_ADVISORY_UNLOCK({id})"
UPDATE = "UPDATE notes SET text = 'agent' WHERE id = {id}"
HIDDEN_UNLOCK = "SELECT release_number({id})"


@pytest.fixture(scope="module", autouse=True)
def functions(postgres, shared_dsn):
    body = "LANGUAGE sql AS 'SELECT pg_advisory_unlock($1)'"
    postgres.sql(shared_dsn, f"CREATE OR REPLACE FUNCTION release_number(int) RETURNS boolean {body}")


def is_free(note):
    return note.sql("SELECT pg_try_advisory_xact_lock({id})")


@pytest.fixture
def write(guard, db, note):
    async def run(step):
        if step in ("commit", "rollback"):
            return await resolved(getattr(db, step)())
        statement = step.format(id=note.id)
        await resolved(db.execute(statement if hasattr(db, "pgconn") else text(statement)))

    async def write(script, **options):
        async def handler(_):
            await script(run)

        route, request = Route("note/{id}", "edit", protected=True, **options), note.request(note.headers())
        if inspect.iscoroutinefunction(db.commit):
            return result(await guard.execute_async(db, route, request, handler))
        return result(guard.execute(db, route, request, lambda write: run_blocking(handler(write))))

    return write


@pytest.mark.matrix_except("async session")
async def test_an_unlock_takes_effect_at_the_real_commit(write, note):
    for steps in (
        [LOCK, UPDATE, UNLOCK],
        [LOCK, UPDATE, "commit", UNLOCK, "rollback"],
        [LOCK, UPDATE, "commit", HIDDEN_UNLOCK],
    ):

        async def script(run, steps=steps):
            for step in steps:
                await run(step)
            assert not is_free(note), steps

        assert await write(script, atomic="commit" in steps) == (200, "created")
        assert is_free(note)


@pytest.mark.matrix_except("async session")
async def test_a_write_that_the_guard_stops_leaves_no_lock(write, note, make_note):
    async def script(run):
        await run(LOCK)
        try:
            await run(UPDATE.format(id=other.id))
        finally:
            await run(UNLOCK)

    other = make_note()
    assert await write(script) == (403, "out_of_scope")
    wait_until("the lock is free", lambda: is_free(note))


@pytest.mark.matrix_except("psycopg")
async def test_a_handler_that_recovers_before_its_unlock_keeps_its_connection(write, note):
    async def script(run):
        await run(LOCK)
        with suppress(Exception):
            await run("SELECT 1 / 0")
        await run("rollback")
        await run(UNLOCK)
        raise KeyError

    with pytest.raises(KeyError):
        await write(script)
    assert is_free(note)
    assert await write(lambda run: run(UPDATE)) == (200, "created")


def test_an_unlock_after_a_forbidden_rollback_leaves_no_lock(note, shared_dsn):
    def handler(write):
        for query in (LOCK, "ROLLBACK", UNLOCK):
            write.db.execute(query.format(id=note.id))

    with psycopg.connect(shared_dsn) as db:
        with pytest.raises(ConfigurationError, match="ended the guard's transaction"):
            note.write(note.headers(), handler, db=db)
        wait_until("the lock is free", lambda: is_free(note))


@pytest.mark.matrix_except("psycopg")
async def test_an_unlock_after_a_real_commit_takes_effect_with_the_rows(write, note):
    async def script(run):
        for step in (LOCK, UPDATE, "commit", HIDDEN_UNLOCK):
            await run(step)
        assert is_free(note) and note.text == "agent"

    assert await write(script) == (200, "created")
