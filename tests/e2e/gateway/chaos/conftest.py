"""Three nodes, so that leadership can change."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from harness import Binaries, Cluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path_factory.mktemp("chaos"), binaries, 3)) as cluster:
        yield cluster.start()
