"""Handlers that use a connection other than the guard's."""

import contextvars
from contextlib import suppress

import psycopg
import pytest
from ringfence import ConfigurationError
from ringfence.guard import Response, Route, migrate
from sqlalchemy import event, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from ..library.support import url_of
from .support import SCHEMA, Note, result

APPEND = "UPDATE notes SET text = text || '!' WHERE id = {id}"
CREATED = (200, "created")


def rejected():
    return pytest.raises(ConfigurationError, match="through a second connection")


@pytest.fixture
def second(shared_dsn):
    with psycopg.connect(shared_dsn, autocommit=True) as connection:
        connection.execute("SET lock_timeout = '1s'; CREATE TABLE IF NOT EXISTS audit (text text)")
        yield connection


def test_a_handlers_own_session_cannot_write_and_the_key_stays_free(note, engine):
    def handler(_):
        with Session(engine) as own, own.begin():
            own.get(Note, note.id).text = "unchecked"

    with rejected():
        note.write(headers := note.headers(), handler)
    assert note.text == "old" and result(note.write(headers)) == CREATED


@pytest.mark.parametrize(
    "query",
    [
        APPEND,
        'insert /* a child */ into public."comments"(note_id) values ({id})',
        "WITH gone AS (DELETE FROM ONLY Notes WHERE id = {id}) SELECT 1",
        "SELECT 1; TRUNCATE TABLE audit, comments",
        "COPY comments (text) FROM '/dev/null'",
    ],
)
def test_the_write_fails_even_if_the_handler_catches_the_error(note, second, query):
    def handler(write):
        write.db.execute(APPEND.format(id=note.id))
        with suppress(Exception):
            second.execute(query.format(id=note.id))

    etag = note.etag
    with rejected():
        note.write(note.headers(), handler)
    assert note.etag == etag


@pytest.mark.anyio
@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
async def test_an_async_session_writes_only_to_unprotected_tables(note, guard, shared_dsn, second, driver):
    engine, append = create_async_engine(url_of(shared_dsn, driver)), APPEND.format(id=note.id)

    async def send(query):
        async def handler(write):
            async with AsyncSession(engine) as own, own.begin():
                await own.execute(text(query))
            await write.db.execute(text(append))

        async with AsyncSession(engine) as db:
            route = Route("note/{id}", "edit", protected=True)
            return await guard.execute_async(db, route, note.request(note.headers()), handler)

    try:
        with rejected():
            await send(append)
        assert result(await send("INSERT INTO audit VALUES ('')")) == CREATED and note.text == "old!"
    finally:
        await engine.dispose()


def test_reads_and_writes_elsewhere_pass(note, second, dsn):
    def handler(_):
        second.execute("SELECT 'update notes' FROM notes FOR UPDATE OF notes -- delete from notes")
        second.execute("INSERT INTO audit SELECT text FROM notes")
        with second.cursor().copy("COPY notes TO STDOUT") as copy:
            list(copy)
        second.execute("CREATE TEMPORARY TABLE notes (id int)").execute("INSERT INTO notes VALUES (1)")
        with psycopg.connect(dsn) as other_database:
            other_database.execute(SCHEMA).execute("INSERT INTO notes DEFAULT VALUES")

    migrate(dsn)
    assert result(note.write(note.headers(), handler)) == CREATED


def test_hooks_and_tasks_write_after_the_commit(note, second, engine):
    append, tasks = APPEND.format(id=note.id), []

    def handler(write):
        write.db.get(Note, note.id).text = "agent"
        event.listen(write.db, "after_commit", lambda _: second.execute(append))
        tasks.append(contextvars.copy_context())

    with Session(engine) as db:
        assert result(note.write(note.headers(), handler, db=db)) == CREATED
    tasks[0].run(second.execute, append)
    assert note.text == "agent!!"


@pytest.mark.parametrize("versioned", [True, False])
def test_a_retry_does_not_repeat_a_write_that_the_guard_cannot_see(guard, note, second, versioned):
    def handler(write):
        write.db.execute("SELECT FROM notes")
        second.execute(f"DO $$ BEGIN {APPEND.format(id=note.id)}; END $$")

    headers = note.headers(versioned=versioned)
    first, retry = (note.write(headers, handler, versioned=versioned) for _ in range(2))
    assert result(first) == result(retry) == (409, "outcome_unknown")
    assert b"second connection" in first.body and note.text == "old!"

    [unknown] = (each for each in guard.unknown() if each.resource == note.resource)
    guard.resolve(unknown, Response.json({}), evidence="the note has the change")
    assert result(note.write(headers, handler, versioned=versioned)) == (200, "replayed")


def test_a_new_read_position_does_not_repeat_such_a_write(guard, note, second, monkeypatch):
    def send():
        headers = note.headers(versioned=False) | key | {"Ringfence-Read-Position": guard.read_position()}
        hidden = f"DO $$ BEGIN {APPEND.format(id=note.id)}; END $$"
        return result(note.write(headers, lambda _: second.execute(hidden).close(), positions=True))

    monkeypatch.setattr(guard._services, "uses_positions", True)
    key = {"Idempotency-Key": f"hidden-write-of-note-{note.id}"}
    assert send() == send() == (409, "outcome_unknown")
    assert note.text == "old!"


def test_a_handler_with_nothing_to_save_during_an_edit_blocks_no_later_write(note):
    assert result(note.write(note.headers(), lambda _: note.sql(APPEND))) == (409, "outcome_unknown")
    assert result(note.write(note.headers())) == CREATED


@pytest.mark.parametrize("query", ["INSERT INTO audit VALUES ('')", f"DO $$ BEGIN {APPEND}; END $$"])
def test_a_conflict_with_a_person_is_not_stored(note, second, query):
    def handler(write):
        note.sql(APPEND)
        write.db.execute(query.format(id=note.id))

    headers = note.headers(versioned=False)
    assert result(note.write(headers, handler, versioned=False)) == (503, "busy")
    assert result(note.write(headers, versioned=False)) == CREATED
