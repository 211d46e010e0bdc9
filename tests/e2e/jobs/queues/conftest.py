"""The tests share the queue servers, and one node unless they stop it."""

from collections.abc import Iterator
from contextlib import closing

import pytest
import ringfence

from harness import Binaries, Cluster

from .approvals import Approver
from .servers import redis_server, temporal_server


@pytest.fixture(scope="package")
def redis_address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with redis_server(tmp_path_factory.mktemp("redis")) as address:
        yield address


@pytest.fixture(scope="package")
def temporal_address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with temporal_server(tmp_path_factory.mktemp("temporal")) as address:
        yield address


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path_factory.mktemp("cluster"), binaries, 1)) as cluster:
        yield cluster.start()


@pytest.fixture(scope="package")
def orchestrator(cluster: Cluster) -> Iterator[ringfence.Client]:
    with ringfence.Client(cluster.urls, cluster.role("orchestrator").token) as client:
        yield client


@pytest.fixture(scope="package")
def approver(cluster: Cluster) -> Iterator[Approver]:
    approver = Approver(cluster)
    with approver.client:
        yield approver
