"""One testbed for the package. Each test has products of its own."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from harness import Binaries, Cluster, Postgres

from .testbed import Testbed

pytest.register_assert_rewrite("jobs.together.discount", "jobs.together.events")


@pytest.fixture(scope="package")
def testbed(
    tmp_path_factory: pytest.TempPathFactory, binaries: Binaries, postgres: Postgres
) -> Iterator[Testbed]:
    directory = tmp_path_factory.mktemp("together")
    with closing(Cluster(directory / "cluster", binaries, 1)) as cluster, Testbed() as testbed:
        yield testbed.start(cluster.start(), postgres, directory)
