"""Tests of a `service` share it and one node. A `deployment` belongs to one test, which may break it."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from guard.python_sdk.support import temporary_database
from harness import Binaries, Cluster, Postgres
from harness.cluster import IDLE_TIMERS

from .database import Database
from .deployment import Deployment
from .services import Service


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path_factory.mktemp("cluster"), binaries, 1, IDLE_TIMERS)) as cluster:
        yield cluster.start()


@pytest.fixture(scope="module")
def service(
    request: pytest.FixtureRequest,
    tmp_path_factory: pytest.TempPathFactory,
    cluster: Cluster,
    postgres: Postgres,
) -> Iterator[Service]:
    with temporary_database(postgres) as dsn:
        service = Service(request.param, tmp_path_factory.mktemp("service"), dsn, cluster.urls)
        service.start()
        try:
            yield service
        finally:
            service.process.kill()


@pytest.fixture
def node_count() -> int:
    return 1


@pytest.fixture
def deployment(
    request: pytest.FixtureRequest,
    tmp_path: Path,
    make_cluster: Callable[..., Cluster],
    postgres: Postgres,
    cleanup: ExitStack,
    node_count: int,
) -> Deployment:
    provider = cleanup.enter_context(temporary_database(postgres))
    database = cleanup.enter_context(closing(Database(postgres.bin_dir)))
    database.start()
    return Deployment(request.param, tmp_path, make_cluster(node_count), database, provider, cleanup)
