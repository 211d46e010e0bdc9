"""One three-node cluster for the package, and a tenant for each test."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from approvals.rules.tenant import GATED, Tenant
from harness import Binaries, Cluster, ConsoleClient
from harness.cluster import SLOW_TIMERS


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path_factory.mktemp("sessions"), binaries, config=SLOW_TIMERS)) as cluster:
        yield cluster.start()


@pytest.fixture
def tenant(cluster: Cluster) -> Tenant:
    """A tenant whose deployments need approval."""
    tenant = Tenant(cluster)
    tenant.set_rules(GATED)
    return tenant


@pytest.fixture
def other(cluster: Cluster) -> Tenant:
    """A second, empty tenant."""
    return Tenant(cluster)


@pytest.fixture
def console(cluster: Cluster) -> ConsoleClient:
    """A client that is not signed in."""
    return ConsoleClient(cluster.urls[0])
