"""The tests share one database, whose tables are created again for each."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack

import psycopg
import pytest

from guard.support import migrations
from harness import Postgres
from sdk_guard.support import temporary_database

from .support import PROTECT, TABLES

RESET = """
    SELECT ringfence.unprotect(table_name) FROM ringfence.protected_tables;
    DROP SCHEMA public CASCADE; CREATE SCHEMA public; GRANT USAGE ON SCHEMA public TO PUBLIC;
    DELETE FROM ringfence.operations; DELETE FROM ringfence.marks; DELETE FROM ringfence.fence_holders;"""


@pytest.fixture(scope="package")
def dsn(postgres: Postgres) -> Iterator[str]:
    with temporary_database(postgres) as dsn:
        postgres.sql(dsn, migrations())
        yield dsn


@pytest.fixture(scope="package")
def owner(dsn: str) -> Iterator[psycopg.Connection]:
    with psycopg.connect(dsn, autocommit=True) as connection:
        yield connection


@pytest.fixture
def connect(dsn: str, owner: psycopg.Connection, cleanup: ExitStack) -> Callable[[], psycopg.Connection]:
    owner.execute(RESET + TABLES + "SET CONSTRAINTS ALL IMMEDIATE;" + PROTECT)
    return lambda: cleanup.enter_context(psycopg.connect(dsn, autocommit=True))


@pytest.fixture
def agent(connect: Callable[[], psycopg.Connection]) -> psycopg.Connection:
    return connect()


@pytest.fixture
def person(connect: Callable[[], psycopg.Connection]) -> psycopg.Connection:
    return connect()
