"""A lost conflict over locks, or a row outside the grant, fails a write whose handler catches the error."""

import asyncio
import inspect
from contextlib import nullcontext

import psycopg
import pytest
from ringfence.guard import Route
from ringfence.guard._database.coroutines import resolved, run_blocking
from sqlalchemy import text
from sqlalchemy.exc import SQLAlchemyError

from .support import result

pytestmark = pytest.mark.anyio

UPDATE = "UPDATE notes SET text = 'agent' WHERE id = {id}"
LOCK = "SELECT FROM notes WHERE id = {id} FOR UPDATE"


@pytest.fixture
def person(shared_dsn, note):
    with psycopg.connect(shared_dsn) as person:
        person.execute(LOCK.format(id=note.id))
        yield person


@pytest.fixture
def write(guard, db, note):
    async def write(query, status=422, **options):
        async def handler(_):
            statement = query.format(id=note.id)
            try:
                await resolved(db.execute(statement if hasattr(db, "pgconn") else text(statement)))
            except (SQLAlchemyError, psycopg.Error):
                await resolved(db.rollback())
                return {"error": "own"}, status
            return {}

        route = Route("note/{id}", "edit", **{"protected": True, **options})
        request = note.request(headers)
        if inspect.iscoroutinefunction(db.commit):
            return result(await guard.execute_async(db, route, request, handler))
        return result(guard.execute(db, route, request, lambda write: run_blocking(handler(write))))

    headers = note.headers()
    return write


@pytest.mark.matrix_except("async session")
async def test_a_caught_lock_timeout_can_be_retried_with_the_same_key(write, person, note):
    assert await write(UPDATE) == (503, "busy")
    assert await write(UPDATE, 200) == (503, "busy")
    assert await write(UPDATE, atomic=True) == (503, "busy")

    person.rollback()
    assert (await write(UPDATE), note.text) == ((200, "created"), "agent")


@pytest.mark.matrix_except("psycopg")
async def test_other_caught_conflicts_are_busy(write):
    # The trigger that stops a slow agent raises the last one.
    for condition in ("deadlock_detected", "serialization_failure", "lock_not_available"):
        assert await write(f"DO $$ BEGIN RAISE {condition}; END $$") == (503, "busy")


@pytest.mark.matrix_except("psycopg")
async def test_a_handler_keeps_its_own_errors(write, person):
    assert await write(f"{LOCK} NOWAIT") == (422, "own")
    assert await write("LOCK notes NOWAIT") == (422, "own")
    assert await write("INSERT INTO notes (id) VALUES (-1), (-1)") == (422, "own")
    assert await write(UPDATE, protected=False) == (422, "own")


@pytest.mark.matrix_except("psycopg")
async def test_a_caught_rejection_of_a_statement_is_the_response(write, make_note):
    other = make_note()
    for options in ({}, {"status": 200}, {"atomic": True}, {"protected": False}):
        assert await write(UPDATE.format(id=other.id), **options) == (403, "out_of_scope")
    assert other.text == "old"


@pytest.mark.parametrize("overlaps", [False, True])
async def test_a_failed_statement_in_autocommit_undoes_no_other(guard, note, shared_dsn, overlaps):
    async def handler(_):
        statements = [db.execute(query) for query in ("SELECT 1 / 0", UPDATE.format(id=note.id))]
        for group in [statements] if overlaps else zip(statements):
            await asyncio.gather(*group, return_exceptions=True)

    route, request = Route("note/{id}", "edit", protected=True), note.request(note.headers())
    async with await psycopg.AsyncConnection.connect(shared_dsn, autocommit=True) as db:
        # Statements that overlap cannot be undone separately, so the whole write fails.
        with pytest.raises(psycopg.errors.InFailedSqlTransaction) if overlaps else nullcontext():
            await guard.execute_async(db, route, request, handler)
    assert note.text == ("old" if overlaps else "agent")
