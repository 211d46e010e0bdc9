"""One node for the package, and a tenant for each test."""

from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from harness import Binaries, Cluster, Service

from .tenant import GATED, Tenant


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path_factory.mktemp("approvals"), binaries, 1)) as cluster:
        yield cluster.start()


@pytest.fixture
def tenant(cluster: Cluster) -> Tenant:
    """A tenant whose deployments need approval."""
    tenant = Tenant(cluster)
    tenant.set_rules(GATED)
    return tenant


@pytest.fixture
def make_target(
    request: pytest.FixtureRequest, tenant: Tenant, make_service: Callable[..., Service], tmp_path: Path
) -> Callable[..., Service]:
    """Start an example service for the tenant. With `follow`, it subscribes to the fences stream."""

    def make(name: str, follow: bool = False) -> Service:
        args = ["--tenant", tenant.name]
        if follow:
            args += ["--token", tenant.target.token]
        if name == "files":
            args += ["--root", str(tmp_path)]
        db = request.getfixturevalue("postgres").create_database() if name == "releases" else None
        return make_service(name, tenant.cluster, *args, db=db)

    return make
