"""One database with protected tables, and a guard that shares its routes and has no cluster."""

from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import psycopg
import pytest
from ringfence.guard import Guard, migrate
from ringfence.guard._database.coroutines import resolved
from ringfence.testing import LocalGrants, local_grants
from sqlalchemy import Engine, NullPool, create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from harness import Postgres

from ..library.support import url_of
from ..support import temporary_database
from .store import store, store_dsn  # noqa: F401
from .support import SCHEMA, Row, agent_of

collect_ignore = ["django_project", "django_shop"]

DRIVERS = [
    "psycopg",
    "autocommit",
    "async psycopg",
    "session",
    "connection",
    "async session",
    "async connection",
]


@pytest.fixture(scope="package")
def shared_dsn(postgres: Postgres) -> Iterator[str]:
    with temporary_database(postgres) as dsn:
        migrate(dsn)
        postgres.sql(dsn, SCHEMA)
        yield dsn


@pytest.fixture(scope="package")
def guard(shared_dsn: str) -> Guard:
    return Guard(shared_dsn, agent=agent_of)


@pytest.fixture(scope="package")
def grants(guard: Guard) -> Iterator[LocalGrants]:
    with local_grants(guard) as grants:
        yield grants


@pytest.fixture(scope="package")
def make_note(guard: Guard, grants: LocalGrants, shared_dsn: str) -> Iterator[Callable[[], Row]]:
    with psycopg.connect(shared_dsn, autocommit=True) as person, psycopg.connect(shared_dsn) as db:
        yield lambda: Row(guard, grants, person, db)


@pytest.fixture
def note(make_note: Callable[[], Row]) -> Row:
    return make_note()


@pytest.fixture(scope="package")
def engine(shared_dsn: str) -> Iterator[Engine]:
    yield (engine := create_engine(url_of(shared_dsn)))
    engine.dispose()


@pytest.fixture(params=DRIVERS)
async def db(request: pytest.FixtureRequest, shared_dsn: str, engine: Engine) -> AsyncIterator[Any]:
    asyncpg = create_async_engine(url_of(shared_dsn, "asyncpg"), poolclass=NullPool)
    connect: dict[str, Callable[[], Any]] = {
        "psycopg": lambda: psycopg.connect(shared_dsn),
        "autocommit": lambda: psycopg.connect(shared_dsn, autocommit=True),
        "async psycopg": lambda: psycopg.AsyncConnection.connect(shared_dsn),
        "session": lambda: Session(engine),
        "connection": engine.connect,
        "async session": lambda: AsyncSession(asyncpg),
        "async connection": asyncpg.connect,
    }
    yield (db := await resolved(connect[request.param]()))
    await resolved(db.close())


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"
