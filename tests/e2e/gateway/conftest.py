"""One node for the package, and a tenant for each test."""

import itertools
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from approvals.rules.tenant import Run, Tenant
from harness import Binaries, Cluster
from harness.cluster import IDLE_TIMERS
from harness.gateway import Gateway, MockUpstream

from .http_support import SECRET, Agent, tracker_config
from .presets.seaweedfs import seaweedfs as seaweedfs
from .real.apiserver import apiserver as apiserver


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path_factory.mktemp("gateway"), binaries, 1, IDLE_TIMERS)) as cluster:
        yield cluster.start()


@pytest.fixture
def tenant(cluster: Cluster) -> Tenant:
    return Tenant(cluster)


@pytest.fixture
def upstream() -> Iterator[MockUpstream]:
    with closing(MockUpstream()) as mock:
        yield mock


@pytest.fixture
def background() -> Iterator[ThreadPoolExecutor]:
    """Threads for concurrent requests."""
    pool = ThreadPoolExecutor(64)
    yield pool
    pool.shutdown(wait=False, cancel_futures=True)


@pytest.fixture
def make_gateway(tmp_path: Path, tenant: Tenant, cleanup: ExitStack) -> Callable[..., Gateway]:
    """Start a `Gateway` for the tenant. Each call adds a replica."""
    numbers = itertools.count(1)

    def make(
        config: str,
        files: Mapping[str, str] | None = None,
        *,
        env: Mapping[str, str] | None = None,
        tenant: Tenant = tenant,
    ) -> Gateway:
        gateway = Gateway(tmp_path / f"gateway-{next(numbers)}", tenant.cluster, config, files, tenant.name)
        cleanup.callback(gateway.kill)
        gateway.env.update(env or {})
        return gateway.start()

    return make


@pytest.fixture
def make_agent(
    make_gateway: Callable[..., Gateway], tenant: Tenant, upstream: MockUpstream
) -> Callable[..., Agent]:
    """Start a gateway from `tracker_config`, and a run with a lease on `tickets/ops/**`."""

    def make(
        options: str = "",
        *,
        url: str = upstream.url,
        files: Mapping[str, str] | None = None,
        env: Mapping[str, str] | None = None,
        tenant: Tenant = tenant,
        **parts: str,
    ) -> Agent:
        files = {"secret": f"{SECRET}\n", **(files or {})}
        gateway = make_gateway(tracker_config(url, options, **parts), files, env=env, tenant=tenant)
        return Agent(tenant, gateway, Run(tenant).acquire("tickets/ops/**"))

    return make
