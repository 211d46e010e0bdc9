"""One database with protected tables, and a guard that shares its routes and has no cluster."""

from collections.abc import Callable, Iterator

import psycopg
import pytest
from ringfence.guard import Guard, migrate
from ringfence.testing import LocalGrants, local_grants
from sqlalchemy import Engine, create_engine

from harness import Postgres

from ..library.support import url_of
from ..support import temporary_database
from .support import SCHEMA, Row, agent_of

collect_ignore = ["django_project"]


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


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"
