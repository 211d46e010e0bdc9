"""The budget of round trips: three for a write with one statement, and one for a direct read."""

from contextlib import closing
from typing import Annotated, Any

import fastapi
import psycopg
import pytest
from fastapi.testclient import TestClient
from ringfence.guard import Guard
from ringfence.guard import fastapi as on_fastapi
from ringfence.guard._database.coroutines import resolved
from ringfence.testing import local_grants
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from guard.sql.proxies import pgbouncer

from ..counting_proxy import counting
from .store import BOT, PATH, POSITION, RESOURCE, Store, models
from .support import agent_of

UPDATE = "UPDATE items SET cents = cents + 1 WHERE id = 1"
# psycopg prepares a statement in its sixth run, and a handler's own takes another round trip for that.
WARM_UP_WRITES = 7


@pytest.fixture
def counter(store):
    with counting(store.dsn) as counter:
        yield counter


@pytest.fixture
def serve(store: Store, cleanup):
    """Return a function that serves `steps` as the handler, and makes `store` send its requests there."""
    with create_engine(
        "postgresql+psycopg://", creator=lambda: psycopg.connect(store.dsn)
    ).connect() as owner:
        models.migrate(owner)
        owner.invalidate()

    def serve(dsn, driver, steps, reads_first=False, **options):
        store.guard = Guard(dsn, agent=agent_of)
        store.grants = cleanup.enter_context(local_grants(store.guard))
        store.guard._services.has_receipts = True
        # In autocommit mode, a read has no statements besides its own.
        reader = cleanup.enter_context(psycopg.connect(dsn, autocommit=True, prepare_threshold=None))
        engine = create_engine("postgresql+psycopg://", creator=lambda: psycopg.connect(dsn))
        cleanup.callback(engine.dispose)
        connection = cleanup.enter_context(closing(psycopg.connect(dsn)))
        async_engine = create_async_engine(
            "postgresql+psycopg://", async_creator=lambda: psycopg.AsyncConnection.connect(dsn)
        )

        async def run(db, step):
            if step == "commit":
                return await resolved(db.commit())
            return await resolved(db.execute(step if driver == "psycopg" else text(step)))

        async def open_session():
            sessions = {"session": lambda: Session(engine), "async": lambda: AsyncSession(async_engine)}
            db = connection if driver == "psycopg" else sessions[driver]()
            if reads_first:
                await run(db, "SELECT 1")
            yield db
            if db is not connection:
                await resolved(db.close())

        @(app := fastapi.FastAPI()).put(PATH)
        async def edit(id: int, db: Annotated[Any, fastapi.Depends(open_session)]) -> None:
            for step in steps:
                await run(db, step)

        @app.get(PATH)
        @on_fastapi.etag(store.guard, RESOURCE, direct=True)
        def read(id: int) -> Any:
            return reader.execute("SELECT cents FROM items WHERE id = 1").fetchone()

        on_fastapi.guard_router(
            store.guard, app, models=models, database=open_session, options={f"PUT {PATH}": options}
        )
        store.http = cleanup.enter_context(TestClient(app))
        cleanup.callback(store.http.portal.call, async_engine.dispose)

    return serve


def round_trips_of_a_write(store, counter):
    for _ in range(WARM_UP_WRITES + 1):
        headers, before = store.headers(), counter.round_trips
        assert store.put(headers).status_code == 200
    return counter.round_trips - before


@pytest.mark.matrix
@pytest.mark.parametrize("driver", ["session", "async", "psycopg"])
@pytest.mark.parametrize(
    ("steps", "options", "expected"),
    [
        pytest.param([UPDATE], {}, 3, id="one statement"),
        pytest.param(["SELECT 1", UPDATE, "commit"], {}, 5, id="a real commit"),
        pytest.param([UPDATE, "commit"], {"atomic": True}, 4, id="a checkpoint"),
        # The dependency's BEGIN and query take two.
        pytest.param([UPDATE], {"reads_first": True}, 5, id="after a dependency"),
    ],
)
def test_a_write_takes_two_round_trips_besides_the_applications(
    store, serve, counter, driver, steps, options, expected
):
    store.person.execute("DELETE FROM ringfence.outbox")
    serve(counter.dsn, driver, steps, **options)
    assert round_trips_of_a_write(store, counter) == expected
    [(receipts,)] = store.person.execute("SELECT count(*) FROM ringfence.outbox")
    assert (store.rows()[0][0], receipts) == (101 + WARM_UP_WRITES, 1 + WARM_UP_WRITES)


@pytest.mark.matrix
def test_a_direct_read_takes_one_more_than_its_handlers(store, serve, counter):
    serve(counter.dsn, "session", [])
    for _ in range(2):
        before = counter.round_trips
        headers = store.http.get("/items/1", headers=BOT | {"Ringfence-Read": "true"}).headers
    assert counter.round_trips - before == 2
    assert f"store/items/1;{headers['ringfence-version']}=" in headers[POSITION]


def test_a_commit_in_one_round_trip_works_behind_a_pooler(store, serve, cleanup):
    serve(cleanup.enter_context(pgbouncer(store.dsn)), "session", [UPDATE, "commit", "SELECT 1"])
    for _ in range(WARM_UP_WRITES):
        assert store.put(store.headers()).status_code == 200
    assert store.rows()[0][0] == 100 + WARM_UP_WRITES


@pytest.mark.matrix
def test_a_commit_after_an_undone_change_commits_nothing(store, serve):
    serve(store.dsn, "session", ["SAVEPOINT a", UPDATE, "ROLLBACK TO a", "commit", UPDATE, "commit"])
    # A second commit would close the route.
    assert [store.put(store.headers()).status_code for _ in range(2)] == [200, 200]
    assert store.rows()[0][0] == 102
