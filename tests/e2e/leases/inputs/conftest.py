"""The tests share a cluster, and each has its own tenant."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from harness import Binaries, Cluster
from leases.holders.fixtures import tenant

__all__ = ["tenant"]


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path_factory.mktemp("cluster"), binaries, size=1)) as shared:
        yield shared.start()
