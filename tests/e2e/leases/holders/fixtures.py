"""Fixtures for tests that share a one-node cluster."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from harness import Binaries, Cluster

from .tenant import Tenant


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path_factory.mktemp("cluster"), binaries, size=1)) as shared:
        yield shared.start()


@pytest.fixture
def tenant(cluster: Cluster) -> Tenant:
    return Tenant(cluster)
