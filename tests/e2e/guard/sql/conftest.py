"""Fixtures for the guard tests. The tests of a module share a node and use distinct resources."""

import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import cache
from pathlib import Path
from typing import Any

import psycopg
import pytest

from guard.python_sdk.support import temporary_database
from harness import Api, Binaries, Cluster, Postgres
from harness.cluster import IDLE_TIMERS
from harness.selection import in_ci

from .examples import LANGUAGES, Example
from .grants import by_api, by_enter, by_judge
from .support import Releases, migrations


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path_factory.mktemp("cluster"), binaries, 1, IDLE_TIMERS)) as cluster:
        yield cluster.start()


@pytest.fixture
def run(cluster: Cluster) -> Api:
    return cluster.run()


@pytest.fixture
def name() -> str:
    """A release ID that no other test uses."""
    return uuid.uuid4().hex


@pytest.fixture
def dsn(postgres: Postgres) -> Iterator[str]:
    with temporary_database(postgres) as dsn:
        yield dsn


@pytest.fixture(params=in_ci(LANGUAGES, "rust", "fastapi", "express"))
def language(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def start_releases(cluster: Cluster, tmp_path: Path, cleanup: ExitStack) -> Callable[..., Releases]:
    """Start a `releases` example. In Rust, it follows the fences stream only with `follow`, a node URL."""

    def start(language: str, dsn: str, follow: str | None = None) -> Releases:
        token = cluster.role("target").token if follow or language != "rust" else None
        example = Example(language, tmp_path, dsn, [follow or cluster.urls[0]], token)
        return Releases(cleanup.enter_context(example).url)

    return start


@pytest.fixture(scope="module")
def releases_in(
    cluster: Cluster, postgres: Postgres, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Callable[[str], Releases]]:
    with ExitStack() as stack:

        @cache
        def start(language: str) -> Releases:
            dsn = stack.enter_context(temporary_database(postgres))
            token = None if language == "rust" else cluster.role("target").token
            example = Example(language, tmp_path_factory.mktemp(language), dsn, cluster.urls, token)
            return Releases(stack.enter_context(example).url)

        yield start


@pytest.fixture
def releases(releases_in: Callable[[str], Releases], language: str) -> Releases:
    """An example that the tests of a module share."""
    return releases_in(language)


@pytest.fixture(scope="module")
def migrated(postgres: Postgres) -> str:
    dsn = postgres.create_database()
    postgres.sql(dsn, migrations())
    return dsn


@pytest.fixture
def connect(migrated: str, cleanup: ExitStack) -> Callable[[], psycopg.Connection]:
    # A write looks up its key under each cluster that the database knows, and every test adds one.
    with psycopg.connect(migrated) as database:
        database.execute("DELETE FROM ringfence.lives")
    options = "-c lock_timeout=60s -c idle_in_transaction_session_timeout=60s"
    return lambda: cleanup.enter_context(psycopg.connect(migrated, autocommit=True, options=options))


@pytest.fixture(params=[by_api, by_enter, by_judge])
def write(request: pytest.FixtureRequest) -> Any:
    return request.param


@pytest.fixture
def database(dsn: str) -> Iterator[psycopg.Connection]:
    """A connection to a migrated database that no other test uses."""
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute(migrations())
        yield connection
