"""The tests share one database, whose tables are created again for each. Its owner is not a superuser."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack

import psycopg
import pytest

from guard.sql.support import migrations
from harness import Postgres

from .support import PROTECT, TABLES, grant_for, observe, owned_database

# A second cluster, or a table that could not be counted, would send later writes down slower paths.
RESET = """
    SELECT ringfence.unprotect(table_name) FROM ringfence.protected_tables;
    DROP SCHEMA public CASCADE; CREATE SCHEMA public; GRANT USAGE ON SCHEMA public TO PUBLIC;
    DELETE FROM ringfence.excluded_tables; DELETE FROM ringfence.failed_approvals;
    DELETE FROM ringfence.operations; DELETE FROM ringfence.marks; DELETE FROM ringfence.fence_holders;
    DELETE FROM ringfence.outbox; DELETE FROM ringfence.lives WHERE cluster <> 'cluster';
    UPDATE ringfence.history SET has_several_clusters = false WHERE has_several_clusters;
    SELECT setval('ringfence.counts_all_until', 1);"""


@pytest.fixture(scope="package")
def dsn(postgres: Postgres) -> Iterator[str]:
    with owned_database(postgres) as dsn:
        postgres.sql(dsn, migrations())
        yield dsn


@pytest.fixture(scope="package")
def owner(dsn: str) -> Iterator[psycopg.Connection]:
    with psycopg.connect(dsn, autocommit=True) as connection:
        # A cluster's first grant locks every scope, which would otherwise affect whichever test runs first.
        observe(connection, grant_for("note/1"))
        yield connection


@pytest.fixture
def connect(dsn: str, owner: psycopg.Connection, cleanup: ExitStack) -> Callable[[], psycopg.Connection]:
    owner.execute(RESET + TABLES + "SET CONSTRAINTS ALL IMMEDIATE;" + PROTECT)
    return lambda: cleanup.enter_context(psycopg.connect(dsn, autocommit=True))


@pytest.fixture
def superuser(dsn: str, cleanup: ExitStack) -> psycopg.Connection:
    return cleanup.enter_context(psycopg.connect(dsn, user="postgres", autocommit=True))


@pytest.fixture
def empty(postgres: Postgres) -> Iterator[psycopg.Connection]:
    """The owner's connection to a new database, without the guard's schema."""
    with owned_database(postgres) as dsn, psycopg.connect(dsn, autocommit=True) as connection:
        yield connection


@pytest.fixture
def agent(connect: Callable[[], psycopg.Connection]) -> psycopg.Connection:
    return connect()


@pytest.fixture
def person(connect: Callable[[], psycopg.Connection]) -> psycopg.Connection:
    return connect()
