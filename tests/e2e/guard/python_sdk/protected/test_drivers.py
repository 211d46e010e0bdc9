"""Each public way in which a driver sends a statement gives it the tag of an agent's request."""

import io
from contextlib import suppress

import asyncpg
import psycopg
import pytest
from psycopg import sql
from ringfence import ConfigurationError
from ringfence.guard import Route
from ringfence.guard._database.coroutines import resolved
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.ext.asyncio import create_async_engine

from ..library.support import url_of
from .support import result

pytestmark = pytest.mark.anyio

ROUTE = Route("note/{id}", "edit", protected=True)
# A cursor can only select, and COPY can only insert.
HELPERS = """
    CREATE TABLE IF NOT EXISTS visits (note_id int);
    CREATE OR REPLACE FUNCTION add_comment(int) RETURNS int LANGUAGE sql
        AS 'INSERT INTO comments (note_id) VALUES ($1) RETURNING id'"""


class Statement:
    """A change of a note's comments, or its harmless twin."""

    def __init__(self, id, is_change):
        self.id, self.table = id, "comments" if is_change else "visits"
        self.query = f"SELECT add_comment({id})" if is_change else "SELECT count(*) FROM comments"
        self.copy_in = f"COPY {self.table} (note_id) FROM STDIN"


@pytest.fixture
def assert_tagged(guard, note, shared_dsn):
    """Check functions that send a `Statement` through a helper's own connection."""

    async def as_agent(db, send, statement):
        async def handler(_):
            with suppress(Exception):  # The write must fail even so.
                await resolved(send(statement))
                return {}
            return {} if statement.table == "comments" else pytest.fail("a harmless statement has failed")

        return result(await guard.execute_async(db, ROUTE, note.request(note.headers()), handler))

    async def check(ways):
        note.sql(HELPERS)
        change, harmless = Statement(note.id, is_change=True), Statement(note.id, is_change=False)
        async with await psycopg.AsyncConnection.connect(shared_dsn) as db:
            for count, (name, send) in enumerate(ways.items()):
                # The person comes second, and so would get a statement that was prepared for the agent.
                with pytest.raises(ConfigurationError, match="outside a guarded write"):
                    pytest.fail(f"{name} is not tagged: {await as_agent(db, send, change)}")
                await resolved(send(change))
                assert await as_agent(db, send, harmless) == (200, "created"), name
                assert note.sql("SELECT count(*) FROM comments WHERE note_id = {id}") == count + 1, name

    return check


async def test_psycopg(assert_tagged, shared_dsn):
    def copy_in(it):
        with db.cursor().copy(it.copy_in) as copy:
            copy.write_row([it.id])

    def copy_out(it):
        with db.cursor().copy(f"COPY ({it.query}) TO STDOUT") as copy:
            list(copy)

    def pipeline(it):
        with db.pipeline():
            db.execute(it.query)

    def on_server(it, read, **options):
        with db.transaction(), db.cursor("own", **options) as cursor:
            read(cursor.execute(it.query))

    with psycopg.connect(shared_dsn, autocommit=True) as db:
        await assert_tagged(
            {
                "bytes": lambda it: db.execute(query=it.query.encode()),
                "prepared": lambda it: db.execute(sql.SQL(it.query), prepare=True),
                "executemany": lambda it: db.cursor().executemany(it.query, [()]),
                "stream": lambda it: list(db.cursor().stream(it.query)),
                "client cursor": lambda it: psycopg.ClientCursor(db).execute(it.query),
                "raw cursor": lambda it: psycopg.RawCursor(db).execute(it.query),
                "copy in": copy_in,
                "copy out": copy_out,
                "pipeline": pipeline,
                "server cursor": lambda it: on_server(it, list),
                "scroll": lambda it: on_server(it, lambda cursor: cursor.scroll(1)),
                "cursor that runs at the commit": lambda it: hold(db, it),
            }
        )


def hold(db, statement):
    with db.cursor("held", withhold=True) as cursor, db.transaction():
        cursor.execute(statement.query)


async def test_async_psycopg(assert_tagged, shared_dsn):
    async def stream(it):
        return [row async for row in db.cursor().stream(it.query)]

    async def copy_in(it):
        async with db.cursor().copy(it.copy_in) as copy:
            await copy.write_row([it.id])

    async def pipeline(it):
        async with db.pipeline():
            await db.execute(it.query)

    async def on_server(it):
        async with db.transaction(), db.cursor("own") as cursor:
            await (await cursor.execute(it.query)).fetchall()

    async with await psycopg.AsyncConnection.connect(shared_dsn, autocommit=True) as db:
        await assert_tagged(
            {
                "prepared": lambda it: db.execute(it.query, prepare=True),
                "executemany": lambda it: db.cursor().executemany(it.query, [()]),
                "client cursor": lambda it: psycopg.AsyncClientCursor(db).execute(it.query),
                "raw cursor": lambda it: psycopg.AsyncRawCursor(db).execute(it.query),
                "stream": stream,
                "copy in": copy_in,
                "pipeline": pipeline,
                "server cursor": on_server,
            }
        )


async def test_asyncpg(assert_tagged, note, shared_dsn):
    async def in_transaction(read, cursor):
        async with db.transaction():
            await read(cursor)

    async def iterate(cursor):
        return [row async for row in cursor]

    async def fetch(cursor):
        await (await cursor).fetch(1)

    async def forward(cursor):
        await (await cursor).forward(1)

    async def fetch_with_status(statement):
        await statement.fetch()
        assert statement.get_statusmsg() == "SELECT 1"

    async def prepare_now(it):
        await (await db.prepare(it.query)).fetch()

    options = psycopg.conninfo.conninfo_to_dict(shared_dsn)
    pool = asyncpg.create_pool(database=options.pop("dbname"), min_size=1, **options)
    async with pool, pool.acquire() as db:
        note.sql(HELPERS)
        queries = [Statement(note.id, is_change).query for is_change in (True, False)]
        kept = {query: await db.prepare(query) for query in queries}

        ways = {
            "execute": lambda it: db.execute(it.query),
            "pool": lambda it: pool.fetch(it.query),
            "cursor": lambda it: in_transaction(iterate, db.cursor(it.query)),
            "cursor's fetch": lambda it: in_transaction(fetch, db.cursor(query=it.query)),
            "cursor's forward": lambda it: in_transaction(forward, db.cursor(it.query)),
            "copy_from_query": lambda it: db.copy_from_query(it.query, output=io.BytesIO()),
            "copy_to_table": lambda it: db.copy_to_table(
                it.table, source=io.BytesIO(b"%d\n" % it.id), columns=["note_id"]
            ),
            "copy_records_to_table": lambda it: pool.copy_records_to_table(
                it.table, records=[(it.id,)], columns=["note_id"]
            ),
            "prepare": prepare_now,
            "prepared cursor": lambda it: in_transaction(iterate, kept[it.query].cursor()),
            "prepared status": lambda it: fetch_with_status(kept[it.query]),
        }
        for name in ("fetch", "fetchrow", "fetchval", "fetchmany", "executemany"):
            rows = [[()]] if name.endswith("many") else []
            ways[name] = lambda it, name=name, rows=rows: getattr(db, name)(it.query, *rows)
            ways[f"prepared {name}"] = lambda it, name=name, rows=rows: getattr(kept[it.query], name)(*rows)
        await assert_tagged(ways)


@pytest.mark.parametrize("driver", ["psycopg2", "asyncpg"])
async def test_sqlalchemy(assert_tagged, shared_dsn, driver):
    async def send(work, statement):
        if driver == "psycopg2":
            with create_engine(url_of(shared_dsn, driver), poolclass=NullPool).begin() as connection:
                return work(connection, statement.query)
        async with create_async_engine(url_of(shared_dsn, driver), poolclass=NullPool).begin() as connection:
            return await connection.run_sync(work, statement.query)

    ways = {
        "execute": lambda db, query: db.execute(text(query)),
        "exec_driver_sql": lambda db, query: db.exec_driver_sql(query),
    }
    if driver == "asyncpg":
        ways["stream"] = lambda db, query: list(
            db.execution_options(stream_results=True).execute(text(query))
        )
    await assert_tagged({name: lambda it, work=work: send(work, it) for name, work in ways.items()})
