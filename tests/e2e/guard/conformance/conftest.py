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


@pytest.fixture(scope="package")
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


@pytest.fixture(scope="package")
def empty_server() -> Iterator[Path]:
    """A data directory, which is much cheaper to copy than to create."""
    with closing(Database()) as database:
        database.start()
        database.primary.shut_down()
        yield database.primary.data_dir


@pytest.fixture
def node_count() -> int:
    return 1


@pytest.fixture
def deployment(
    request: pytest.FixtureRequest,
    tmp_path: Path,
    make_cluster: Callable[..., Cluster],
    postgres: Postgres,
    empty_server: Path,
    cleanup: ExitStack,
    node_count: int,
) -> Deployment:
    provider = cleanup.enter_context(temporary_database(postgres))
    database = cleanup.enter_context(closing(Database()))
    database.start_copy(empty_server)
    return Deployment(request.param, tmp_path, make_cluster(node_count), database, provider, cleanup)
