"""Two replicas that most tests share, and a factory for tests that need their own tenant or settings."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing

import pytest

from approvals.rules.tenant import Tenant
from harness import Cluster
from harness.gateway import Gateway, MockUpstream

from .support import FILES, Client, Site, api_config


@pytest.fixture(scope="package")
def shared_site(tmp_path_factory: pytest.TempPathFactory, cluster: Cluster) -> Iterator[Site]:
    tenant = Tenant(cluster)
    with ExitStack() as stack:
        upstream = stack.enter_context(closing(MockUpstream()))
        replicas = []
        for _ in range(2):
            directory = tmp_path_factory.mktemp("replica")
            gateway = Gateway(directory, cluster, api_config(upstream.url), FILES, tenant.name)
            stack.callback(gateway.kill)
            replicas.append(gateway.start())
        yield Site(tenant, upstream, replicas)


@pytest.fixture
def site(shared_site: Site) -> Iterator[Site]:
    """The shared replicas, with a new space."""
    yield Site(shared_site.tenant, shared_site.upstream, shared_site.replicas)
    shared_site.upstream.reset()


@pytest.fixture
def client(site: Site) -> Client:
    return site.client()


@pytest.fixture
def other(site: Site) -> Client:
    """Another run, on the other replica."""
    return site.client(1)


@pytest.fixture
def make_site(
    make_gateway: Callable[..., Gateway], tenant: Tenant, upstream: MockUpstream
) -> Callable[..., Site]:
    """Start replicas from `api_config` for the test's own tenant."""

    def make(options: str = "", top: str = "", *, replicas: int = 1, tenant: Tenant = tenant) -> Site:
        config = api_config(upstream.url, options, top)
        return Site(tenant, upstream, [make_gateway(config, FILES, tenant=tenant) for _ in range(replicas)])

    return make
