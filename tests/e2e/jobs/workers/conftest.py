"""The scenarios share a node, the drivers and a service of each kind. Each has an order of its own."""

import functools
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
import ringfence

from approvals.rules.tenant import Tenant
from harness import Binaries, Cluster, Postgres
from harness.gateway import MockUpstream
from leases.python_client.support import Relay

from .driver import Driver, Lease
from .order import Order
from .protected_shop import ProtectedShop
from .sdks import SDKS
from .shop import GatewayShop, GuardedShop, Shop


@pytest.fixture(autouse=True)
def no_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("no_proxy", "*")


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path_factory.mktemp("jobs"), binaries, 1)) as cluster:
        yield cluster.start()


@pytest.fixture(scope="package")
def tenant(cluster: Cluster) -> Tenant:
    return Tenant(cluster)


@pytest.fixture(scope="package")
def client(tenant: Tenant) -> Iterator[ringfence.Client]:
    with ringfence.Client(tenant.cluster.urls, tenant.orchestrator.token, timeout=60) as client:
        yield client


@pytest.fixture(scope="package")
def approver(tenant: Tenant) -> Iterator[ringfence.Client]:
    with ringfence.Client(tenant.cluster.urls, tenant.approver.token, timeout=60) as client:
        yield client


@pytest.fixture(scope="package")
def drivers(
    binaries: Binaries, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Callable[[str], Driver]]:
    @functools.cache
    def start(sdk: str) -> Driver:
        driver = Driver(SDKS[sdk].command(binaries), tmp_path_factory.mktemp(sdk) / "driver.log")
        return stack.enter_context(closing(driver))

    with ExitStack() as stack:
        yield start


@pytest.fixture(params=SDKS)
def sdk(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def driver(drivers: Callable[[str], Driver], sdk: str) -> Iterator[Driver]:
    yield drivers(sdk)
    print(drivers(sdk).log)
    drivers(sdk).reset()


@pytest.fixture
def has(sdk: str) -> Callable[[str], bool]:
    return lambda feature: feature not in SDKS[sdk].lacks


@pytest.fixture(scope="package")
def shops(
    tenant: Tenant, postgres: Postgres, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Callable[[str], Shop]]:
    dsn = postgres.create_database()

    @functools.cache
    def start(kind: str) -> Shop:
        front = stack.enter_context(closing(MockUpstream()))
        if kind == "guard":
            return stack.enter_context(GuardedShop(dsn, front, tenant))
        if kind == "protected":
            return stack.enter_context(ProtectedShop(postgres.create_database(), front, tenant))
        return stack.enter_context(GatewayShop(dsn, front, tenant, tmp_path_factory.mktemp(kind), kind))

    with ExitStack() as stack:
        yield start


@pytest.fixture(scope="package")
def eu(postgres: Postgres, tenant: Tenant) -> Iterator[Shop]:
    """A guarded service with a database of its own."""
    with closing(MockUpstream()) as front, GuardedShop(postgres.create_database(), front, tenant) as shop:
        yield shop


@pytest.fixture(params=["guard", "explicit", pytest.param("transparent", marks=pytest.mark.long)])
def kind(request: pytest.FixtureRequest) -> str:
    """The guard, or a mode of the gateway."""
    return str(request.param)


@pytest.fixture
def shop(shops: Callable[[str], Shop], kind: str) -> Shop:
    shop = shops(kind)
    shop.reset()
    return shop


@pytest.fixture
def new_order(driver: Driver, tenant: Tenant, client: ringfence.Client) -> Callable[..., Order]:
    return functools.partial(Order, driver, tenant, client)


@pytest.fixture
def order(new_order: Callable[..., Order], shop: Shop) -> Order:
    return new_order(shop)


@pytest.fixture
def reading(order: Order, monkeypatch: pytest.MonkeyPatch) -> None:
    """Give the order's workers a client for reads, which in Rust only `Job` has."""
    monkeypatch.setattr(order, "take", functools.partial(order.take, remembers_reads=True))


@pytest.fixture
def lease(order: Order) -> Lease:
    return order.take()


@pytest.fixture
def relay(cluster: Cluster) -> Iterator[Relay]:
    with closing(Relay(cluster.urls[0])) as relay:
        yield relay


@pytest.fixture
def upstream() -> Iterator[MockUpstream]:
    with closing(MockUpstream()) as upstream:
        yield upstream


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(2) as executor:
        yield executor
