"""The tests share one node, and one process and database per service."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from harness import Binaries, Cluster, Postgres
from sdk_guard.support import temporary_database

from .services import Service


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path_factory.mktemp("cluster"), binaries, size=1)) as cluster:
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
