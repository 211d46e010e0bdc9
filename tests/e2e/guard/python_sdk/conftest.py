"""The tests share one node and one process per example, and use distinct resources."""

import uuid
from collections.abc import Iterator
from contextlib import closing

import pytest

from guard.sql.examples import SDK_EXAMPLES, Example
from guard.sql.support import Releases
from harness import Api, Binaries, Cluster, Postgres
from harness.cluster import IDLE_TIMERS
from harness.selection import in_ci

from .support import temporary_database


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path_factory.mktemp("cluster"), binaries, 1, IDLE_TIMERS)) as cluster:
        yield cluster.start()


@pytest.fixture(scope="package", params=in_ci(SDK_EXAMPLES, "fastapi", "express"))
def example(
    request: pytest.FixtureRequest,
    tmp_path_factory: pytest.TempPathFactory,
    cluster: Cluster,
    postgres: Postgres,
) -> Iterator[Example]:
    directory, token = tmp_path_factory.mktemp(request.param), cluster.role("target").token
    with (
        temporary_database(postgres) as dsn,
        Example(request.param, directory, dsn, cluster.urls, token) as example,
    ):
        yield example


@pytest.fixture
def releases(example: Example) -> Releases:
    return Releases(example.url)


@pytest.fixture
def dsn(postgres: Postgres) -> Iterator[str]:
    with temporary_database(postgres) as dsn:
        yield dsn


@pytest.fixture
def run(cluster: Cluster) -> Api:
    return cluster.run()


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex
