"""Handlers that use a connection other than the guard's."""

import asyncio
import contextvars
from contextlib import suppress

import asyncpg
import psycopg
import pytest
from ringfence import ConfigurationError
from ringfence.guard import Route
from sqlalchemy import event, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from ..library.support import url_of
from .support import Note, result

APPEND = "UPDATE notes SET text = text || '!' WHERE id = {id}"
CREATED = (200, "created")


def rejected():
    return pytest.raises(ConfigurationError, match=r"outside a guarded write|through a second connection")


@pytest.fixture
def second(shared_dsn):
    with psycopg.connect(shared_dsn, autocommit=True) as connection:
        connection.execute("SET lock_timeout = '100ms'; CREATE TABLE IF NOT EXISTS audit (text text)")
        yield connection


@pytest.mark.parametrize(
    "query",
    [
        APPEND,
        'insert /* a child */ into public."comments"(note_id) values ({id})',
        "WITH gone AS (DELETE FROM ONLY Notes WHERE id = {id}) SELECT 1",
        "SELECT 1; TRUNCATE TABLE audit, comments",
        f"DO $$ BEGIN {APPEND}; END $$",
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


def test_reads_and_writes_to_other_tables_pass(note, second):
    def handler(_):
        second.execute("SELECT 'update notes' FROM notes FOR UPDATE OF notes -- delete from notes")
        second.execute("INSERT INTO audit SELECT text FROM notes")
        with second.cursor().copy("COPY notes TO STDOUT") as copy:
            list(copy)
        second.execute("CREATE TEMPORARY TABLE notes (id int)").execute("INSERT INTO notes VALUES (1)")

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


@pytest.mark.anyio
async def test_asyncpg_is_tagged_but_not_in_a_task_that_follows_the_handler(guard, note, shared_dsn):
    async def start_task(_):
        tasks.append(asyncio.create_task(helper.execute(APPEND.format(id=note.id))))

    route, tasks = Route("note/{id}", "edit", protected=True, versioned=False, positions=False), []
    options = psycopg.conninfo.conninfo_to_dict(shared_dsn)
    helper = await asyncpg.connect(database=options.pop("dbname"), **options)
    db = await psycopg.AsyncConnection.connect(shared_dsn)
    try:
        request = note.request(note.headers(versioned=False))
        with rejected():
            await guard.execute_async(db, route, request, lambda _: helper.fetch(APPEND.format(id=note.id)))
        await guard.execute_async(db, route, request, start_task)
        await tasks[0]
    finally:
        await helper.close()
        await db.close()
    assert note.text == "old!"


def test_a_handler_with_nothing_to_save_during_an_edit_gets_a_plain_conflict(note):
    def handler(write):
        write.db.execute("SELECT FROM notes")
        note.sql(APPEND)

    assert result(note.write(note.headers(), handler)) == (412, "stale_version")
    assert result(note.write(note.headers())) == CREATED


@pytest.mark.parametrize("query", ["INSERT INTO audit VALUES ('')", f"DO $$ BEGIN {APPEND}; END $$"])
def test_a_conflict_with_a_person_is_not_stored(note, second, query):
    def handler(write):
        note.sql(APPEND)
        write.db.execute(query.format(id=note.id))

    headers = note.headers(versioned=False)
    assert result(note.write(headers, handler, versioned=False, positions=False)) == (503, "busy")
    assert result(note.write(headers, versioned=False, positions=False)) == CREATED


def test_a_change_that_the_guard_cannot_tag_is_not_repeated(note):
    """`note.sql` is not tagged, like a statement of psycopg2."""

    headers = note.headers()
    for _ in "12":
        assert result(note.write(headers, lambda _: note.sql(APPEND))) == (409, "outcome_unknown")
    assert note.text == "old!"

    # A handler with nothing to write finishes, even while a person changes another resource.
    assert (
        result(note.write(note.headers(), lambda _: note.sql("INSERT INTO notes DEFAULT VALUES"))) == CREATED
    )
