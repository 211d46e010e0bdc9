"""One node and one shop for the package. Each test has an order of its own."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager

import pytest
from ringfence._common.log import warn_once

from harness import REPOSITORY, Binaries, Cluster, Postgres, Process, wait_until
from harness.api import HTTP

from .catalog import READS, Catalog
from .drivers import Driver, Python, Worker
from .shop import Order, Shop


@pytest.fixture(scope="package")
def shop(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Shop]:
    directory = tmp_path_factory.mktemp("agent-jobs")
    with closing(Cluster(directory / "cluster", binaries, 1)) as cluster, Shop() as shop:
        yield shop.start(cluster.start(), directory)


@pytest.fixture(scope="package")
def catalog(shop: Shop, postgres: Postgres) -> Iterator[Catalog]:
    with Catalog() as catalog:
        yield catalog.start(shop, postgres.create_database())


@pytest.fixture(scope="package")
def stock(shop: Shop, postgres: Postgres) -> Iterator[Catalog]:
    routes = (
        READS
        + """
        { method = "PUT", path = "/products/{id}/price", resource = "product/{id}", action = "edit" },
        { method = "POST", path = "/orders/{id}", resource = "product/{id}/orders", action = "sell" },"""
    )
    with Catalog() as stock:
        yield stock.start(shop, postgres.create_database(), "stock", routes)


@pytest.fixture
def order(shop: Shop) -> Order:
    return Order(shop)


@pytest.fixture(scope="package")
def node_driver(shop: Shop) -> Iterator[Process]:
    with start_node_driver(shop) as process:
        yield process


@contextmanager
def start_node_driver(shop: Shop) -> Iterator[Process]:
    script = REPOSITORY / "sdk/typescript/test/agents/driver.js"
    process = Process(["node", script], shop.directory / "driver", shop.env)
    try:
        wait_until("the driver listens", lambda: process.stdout or not process.running)
        assert process.running, process.stderr
        yield process
    finally:
        process.kill()


@pytest.fixture(params=["python", "typescript"])
def driver(request: pytest.FixtureRequest, shop: Shop) -> Driver:
    if request.param == "python":
        return Python(shop)
    url = request.getfixturevalue("node_driver").stdout.strip()
    return lambda command: HTTP.post(url, json=command).json()


@pytest.fixture
def warnings(driver: Driver, node_driver: Process, caplog: pytest.LogCaptureFixture) -> Callable[[], str]:
    warn_once.cache_clear()
    return lambda: caplog.text if isinstance(driver, Python) else node_driver.stderr


@pytest.fixture
def take(driver: Driver, order: Order, cleanup: ExitStack) -> Callable[..., Worker]:
    def take(order: Order = order, moved: dict[str, str] | None = None) -> Worker:
        worker = Worker(driver, order, moved)
        cleanup.callback(worker.send, "leave")
        return worker

    return take
