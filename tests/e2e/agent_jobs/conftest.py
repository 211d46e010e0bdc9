"""One node and one shop for the package. Each test has an order of its own."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from harness import Binaries, Cluster

from .shop import Order, Shop


@pytest.fixture(scope="package")
def shop(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Shop]:
    directory = tmp_path_factory.mktemp("agent-jobs")
    with closing(Cluster(directory / "cluster", binaries, 1)) as cluster, Shop() as shop:
        yield shop.start(cluster.start(), directory)


@pytest.fixture
def order(shop: Shop) -> Order:
    return Order(shop)
