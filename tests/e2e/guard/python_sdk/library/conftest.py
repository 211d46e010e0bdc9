"""One database, and a guard without a cluster: only writes can raise its high-water marks."""

from collections.abc import Callable, Iterator

import psycopg
import pytest
from ringfence import Client
from ringfence.guard import Guard

from harness import Cluster, Postgres

from ..support import temporary_database
from .support import JWKS

_SCHEMA = """CREATE TABLE items (id text PRIMARY KEY, version bigint NOT NULL);
    CREATE TABLE parts (id text PRIMARY KEY, item text REFERENCES items DEFERRABLE INITIALLY DEFERRED)"""


@pytest.fixture(scope="package")
def shared_dsn(postgres: Postgres) -> Iterator[str]:
    with temporary_database(postgres) as dsn:
        postgres.sql(dsn, _SCHEMA)
        yield dsn


@pytest.fixture(scope="package")
def guard(shared_dsn: str) -> Iterator[Guard]:
    with Guard(shared_dsn, jwks=JWKS) as guard:
        yield guard


@pytest.fixture(scope="package")
def db(shared_dsn: str) -> Iterator[psycopg.Connection]:
    with psycopg.connect(shared_dsn, autocommit=True) as connection:
        yield connection


@pytest.fixture
def target(cluster: Cluster) -> Iterator[Client]:
    with Client(cluster.urls, cluster.role("target").token) as client:
        yield client


@pytest.fixture
def stored(db: psycopg.Connection, name: str) -> Callable[[], bool]:
    """Whether this test's item has been committed."""
    return lambda: db.execute("SELECT FROM items WHERE id = %s", [name]).rowcount == 1


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"
