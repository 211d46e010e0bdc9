"""One node with several tenants for the package."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from harness import Binaries, Cluster


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path_factory.mktemp("audit"), binaries, 1)) as cluster:
        yield cluster.start()
