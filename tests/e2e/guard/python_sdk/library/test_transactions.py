"""Commits and rollbacks on every supported kind of connection."""

import asyncio
import inspect
from contextlib import suppress

import psycopg
import pytest
import sqlmodel
from psycopg import sql
from psycopg.rows import dict_row
from ringfence import ConfigurationError
from ringfence.guard import Rejection, Response
from ringfence.guard._database.coroutines import resolved, run_blocking
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from guard.sql.support import CREATE, PREVIEW
from harness.selection import first_in_ci

from .support import ROUTE, grant_for, outcome, request_for, url_of

pytestmark = pytest.mark.anyio


def engine(create, dsn, driver="psycopg"):
    return create(url_of(dsn, driver), poolclass=NullPool)


CONNECT = {
    "psycopg": lambda dsn: psycopg.connect(dsn, row_factory=dict_row),
    "autocommit": lambda dsn: psycopg.connect(dsn, autocommit=True),
    "asyncpg": lambda dsn: AsyncSession(engine(create_async_engine, dsn, "asyncpg")),
    "sqlmodel": lambda dsn: sqlmodel.Session(engine(create_engine, dsn)),
    "async-psycopg": psycopg.AsyncConnection.connect,
    "session": lambda dsn: Session(engine(create_engine, dsn)),
    "async-session": lambda dsn: AsyncSession(engine(create_async_engine, dsn)),
    "connection": lambda dsn: engine(create_engine, dsn).connect(),
    "async-connection": lambda dsn: engine(create_async_engine, dsn).connect(),
}


class Application:
    def __init__(self, guard, db):
        self.guard, self.db = guard, db

    async def sql(self, query):
        return await resolved(self.db.execute(query if hasattr(self.db, "pgconn") else text(query)))

    async def begin(self):
        await self.sql("BEGIN" if getattr(self.db, "autocommit", False) else "SELECT 1")

    async def put(self, request, then=lambda: None, **options):
        """Insert the item, then respond with the result of `then`."""

        async def handler(write):
            await self.sql(f"INSERT INTO items VALUES ('{request.params['id']}', {write.next_version(None)})")
            result = await resolved(then())
            return result if isinstance(result, Response | tuple) else None

        if inspect.iscoroutinefunction(self.db.commit):
            return await self.guard.execute_async(self.db, ROUTE, request, handler, **options)
        return self.guard.execute(
            self.db, ROUTE, request, lambda write: run_blocking(handler(write)), **options
        )


@pytest.fixture(params=CONNECT)
async def app(request, guard, shared_dsn):
    db = await resolved(CONNECT[request.param](shared_dsn))
    yield Application(guard, db)
    await resolved(db.close())


def reject():
    raise Rejection("invariant_violated", "not now")


@pytest.mark.matrix_except(
    "psycopg-False",
    "asyncpg-False",
    "session-False",
    "sqlmodel-False",
    "autocommit-False",
    "connection-False",
)
@pytest.mark.parametrize("already_begun", first_in_ci(False, True))
async def test_only_a_successful_write_commits_but_every_fence_does(app, name, stored, already_begun):
    async def put(request, *then):
        if already_begun:
            await app.begin()
        try:
            return await app.put(request, *then)
        finally:
            await resolved(app.db.rollback())

    for failure in (reject, lambda: Response(409), lambda: 1 / 0, lambda: app.sql("SELECT 1 / 0")):
        older, newer = request_for(name), request_for(name)
        with suppress(ZeroDivisionError, psycopg.DataError, SQLAlchemyError):
            assert (await put(newer, failure)).status >= 400
        assert (outcome(await put(older)), stored()) == ("stale_fence", False)
    assert (outcome(await put(request_for(name, CREATE | PREVIEW))), stored()) == ("previewed", False)
    assert (outcome(await put(newer)), stored()) == ("created", True)
    assert outcome(await put(newer)) == "replayed"


@pytest.mark.matrix_except("psycopg-False", "asyncpg-True")
@pytest.mark.parametrize("already_begun", [False, True])
async def test_failed_commit_keeps_the_fence(app, name, stored, already_begun):
    older, newer = request_for(name), request_for(name)
    if already_begun:
        await app.begin()
    with pytest.raises(Exception, match="foreign key"):
        await app.put(newer, lambda: app.sql(f"INSERT INTO parts VALUES ('{name}', 'missing')"))
    await resolved(app.db.rollback())
    assert (outcome(await app.put(older)), stored()) == ("stale_fence", False)


@pytest.mark.matrix_except("psycopg-ROLLBACK")
@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
async def test_statements_after_a_raw_end_of_the_transaction_do_not_commit(app, name, stored, end):
    async def end_and_write():
        for statement in (end, f"INSERT INTO items VALUES ('{name}', 1)", "COMMIT"):
            with suppress(Exception):
                await app.sql(statement)

    older, newer = request_for(name), request_for(name)
    with pytest.raises(Exception, match="transaction"):
        await app.put(newer, end_and_write)
    assert not stored()
    await resolved(app.db.rollback())
    assert outcome(await app.put(older)) == "stale_fence"


ESCAPES = [
    ["ROLLBACK; {insert}"],
    ["SELECT ';', '\\', 1 AS a$b$; /* a /* b */ */ abort -- c\n work; {insert}; SELECT 1 AS a$b$"],
    ["ROLLBACK; BEGIN", "{insert}", "COMMIT"],
    ["ROLLBACK AND CHAIN", "{insert}", "COMMIT"],
    ["COMMIT; {insert}"],
    ["CLOSE ALL", "COMMIT"],
    ["SELECT 1 / 0", "END; {insert}"],
]


@pytest.mark.matrix_except("psycopg")
async def test_no_query_writes_after_ending_the_transaction(app, name, stored):
    async def run(queries):
        for query in queries:
            with suppress(Exception):
                await app.sql(query.format(insert=f"INSERT INTO items VALUES ('{name}', 1)"))

    for queries in ESCAPES:
        with pytest.raises(Exception, match="transaction"):
            await app.put(request_for(name), lambda queries=queries: run(queries))
        assert not stored(), queries
        await resolved(app.db.rollback())
    assert outcome(await app.put(request_for(name))) == "created"


def test_composed_query_or_pipeline_cannot_write_after_a_rollback(guard, shared_dsn, name, stored):
    insert = sql.SQL("INSERT INTO items VALUES ({}, 1)").format(name)

    def composed(write):
        write.db.cursor().execute(query=sql.SQL("ROLLBACK; ") + insert)

    def pipeline(write):
        with write.db.pipeline():
            for query in (b"ROLLBACK", insert, "COMMIT"):
                write.db.execute(query)

    for handler in (composed, pipeline):
        with psycopg.connect(shared_dsn) as db, pytest.raises(ConfigurationError, match="ended"):
            guard.execute(db, ROUTE, request_for(name), handler)
        assert not stored()


@pytest.mark.parametrize("app", ["psycopg", "session"], indirect=True)
async def test_savepoints_and_quoted_keywords_do_not_end_the_transaction(app, name, stored):
    query = r"""SAVEPOINT a; ROLLBACK TO a; ROLLBACK WORK /**/ TO SAVEPOINT a; -- ; COMMIT;
        SELECT '; COMMIT;', E'a''\'; END;', $x$ $$; ABORT; $x$, CASE WHEN true THEN 1 END AS "; end;";
        /* /* */ ; ROLLBACK; */ DO $$ BEGIN PERFORM 1; END $$;
        CREATE FUNCTION pg_temp.one() RETURNS int BEGIN ATOMIC SELECT 1; END; SELECT 1"""
    assert (outcome(await app.put(request_for(name), lambda: app.sql(query))), stored()) == ("created", True)


@pytest.mark.parametrize("app", ["psycopg", "session"], indirect=True)
async def test_handler_that_rolls_back_can_still_return_its_error(app, name, stored):
    async def give_up():
        await app.sql("ROLLBACK;")
        return Response(409)

    assert ((await app.put(request_for(name), give_up)).status, stored()) == (409, False)


@pytest.mark.parametrize("app", ["psycopg"], indirect=True)
async def test_rollback_exception_of_psycopg_is_not_a_success(app, name, stored):
    def roll_back():
        raise psycopg.Rollback

    with pytest.raises(ConfigurationError, match="ended"):
        await app.put(request_for(name), roll_back)
    assert not stored()


@pytest.mark.parametrize("app", ["psycopg"], indirect=True)
async def test_tuple_with_a_status_is_that_response(app, name, stored):
    request = request_for(name)
    for result in (({"error": "no"}, 409), ("no", "409 CONFLICT", {"X-Why": "no"})):
        assert ((await app.put(request, lambda result=result: result)).status, stored()) == (409, False)
    assert (await app.put(request, lambda: ("a row", 201))).body == b'["a row", 201]'


@pytest.mark.matrix_except("psycopg")
async def test_application_rollback_undoes_the_write_but_not_the_fence(app, name, stored):
    older, newer = request_for(name), request_for(name)
    with pytest.raises(ConfigurationError, match="open transaction"):
        await app.put(newer, commit=False)
    for end in (app.db.rollback, app.db.commit):
        await app.begin()
        assert (outcome(await app.put(newer, commit=False)), stored()) == ("created", False)
        await resolved(end())
        assert outcome(await app.put(older)) == "stale_fence"
    assert stored()


@pytest.mark.matrix_except("psycopg-False", "asyncpg-False")
@pytest.mark.parametrize("already_begun", first_in_ci(False, True))
async def test_handler_cannot_write_after_rolling_back_its_admission(app, name, stored, already_begun):
    async def roll_back_and_write():
        await resolved(app.db.rollback())
        await app.sql(f"INSERT INTO items VALUES ('{name}', 1)")

    if getattr(app.db, "autocommit", False):
        pytest.skip("a rollback does nothing in autocommit")
    if already_begun:
        await app.begin()
    with pytest.raises(ConfigurationError, match="raise to roll back"):
        await app.put(request_for(name), roll_back_and_write)
    assert not stored()


@pytest.mark.matrix_except("psycopg-False")
@pytest.mark.parametrize("already_begun", first_in_ci(False, True))
async def test_handlers_commit_is_real_and_its_later_work_is_fenced(guard, app, name, stored, already_begun):
    async def commit_and_write(loses_lease):
        await resolved(app.db.commit())
        assert stored()
        if loses_lease:
            guard.observe(grant_for(name))
        await app.sql(f"DELETE FROM items WHERE id = '{name}'")

    for loses_lease, expected in ((False, "created"), (True, "outcome_unknown")):
        if already_begun:
            await app.begin()
        response = await app.put(request_for(name), lambda loses=loses_lease: commit_and_write(loses))
        assert (outcome(response), stored()) == (expected, loses_lease)


@pytest.mark.matrix_except("psycopg")
async def test_handler_that_closes_all_cursors_can_write_but_not_commit_past_the_guard(app, name, stored):
    async def close_and_commit():
        await app.sql("CLOSE ALL")
        await app.sql("SELECT 1")
        db = getattr(app.db, "sync_session", None) or getattr(app.db, "sync_connection", app.db)
        if hasattr(db, "pgconn"):
            await app.sql("COMMIT")
        elif db is app.db:
            db.get_transaction().commit()
        else:
            await app.db.run_sync(lambda own: own.get_transaction().commit())

    with pytest.raises(Exception, match=r"commit only"):
        await app.put(request_for(name), close_and_commit)
    assert not stored()
    await resolved(app.db.rollback())
    assert (outcome(await app.put(request_for(name), lambda: app.sql("CLOSE ALL"))), stored()) == (
        "created",
        True,
    )


@pytest.mark.parametrize("app", ["psycopg", "async-psycopg", "connection"], indirect=True)
async def test_write_takes_three_round_trips_and_updates_no_record(app, name, tmp_path):
    """They are BEGIN with the admission, the handler's statement, and the record with COMMIT."""
    driver = app.db if hasattr(app.db, "pgconn") else app.db.connection.driver_connection
    await app.put(request_for(f"{name}-first"))
    with (tmp_path / "trace").open("w") as trace:
        driver.pgconn.trace(trace.fileno())
        assert outcome(await app.put(request_for(name))) == "created"
        driver.pgconn.untrace()
    assert (tmp_path / "trace").read_text().count("ReadyForQuery") == 3

    async def find_no_record():
        assert not (
            await app.sql(f"SELECT 1 FROM ringfence.operations WHERE resource = 'item/{name}-last'")
        ).rowcount

    assert outcome(await app.put(request_for(f"{name}-last"), find_no_record)) == "created"


@pytest.mark.matrix_except("psycopg", "asyncpg")
async def test_lost_connection_is_an_uncertain_outcome(app, name, stored):
    response = await app.put(
        request_for(name), lambda: app.sql("SELECT pg_terminate_backend(pg_backend_pid())")
    )
    assert (response.status, outcome(response), stored()) == (503, "outcome_uncertain", False)


@pytest.mark.matrix_except("async-psycopg")
@pytest.mark.parametrize("app", ["async-psycopg", "async-session", "asyncpg"], indirect=True)
async def test_cancellation_rolls_back_and_frees_the_key_but_keeps_the_fence(app, name):
    older, request, written = request_for(name), request_for(name), asyncio.Event()
    task = asyncio.create_task(app.put(request, lambda: written.set() or asyncio.Event().wait()))
    await written.wait()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert outcome(await app.put(older)) == "stale_fence"
    assert outcome(await app.put(request)) == "created"


async def test_concurrent_creations_have_one_winner(guard, shared_dsn, name):
    grant = grant_for(name, "o")
    guard.observe(grant)

    async def handler(write):
        row = await (await write.db.execute("SELECT version FROM items WHERE id = %s", [name])).fetchone()
        version = write.next_version(row and row[0])
        await asyncio.sleep(0.2)
        await write.db.execute("INSERT INTO items VALUES (%s, %s)", [name, version])

    async def put():
        async with await psycopg.AsyncConnection.connect(shared_dsn) as db:
            request = request_for(name, CREATE | {"Ringfence-Grant": grant})
            return outcome(await guard.execute_async(db, ROUTE, request, handler))

    assert sorted(await asyncio.gather(put(), put())) == ["created", "stale_version"]
