from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from approvals.tenant import Tenant
from harness import Process
from harness.gateway import Gateway

from ..presets.conftest import launch as launch
from ..presets.seaweedfs import SeaweedFS
from .github_site import github_certificate as github_certificate
from .github_site import github_site as github_site
from .s3_clients import Clients
from .s3_store import Moto, Store


@pytest.fixture(scope="package")
def seaweedfs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SeaweedFS]:
    with closing(SeaweedFS(tmp_path_factory.mktemp("seaweedfs"))) as server:
        yield server


@pytest.fixture(scope="package", autouse=True)
def start_seaweedfs_early(request: pytest.FixtureRequest) -> None:
    """For its first 20 seconds, SeaweedFS delays writes to a second bucket. Other tests run meanwhile."""
    if any("s3" in getattr(item, "fixturenames", ()) for item in request.session.items):
        request.getfixturevalue("seaweedfs")


@pytest.fixture(scope="package")
def moto(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Moto]:
    with closing(Moto(tmp_path_factory.mktemp("moto"))) as server:
        yield server


@pytest.fixture
def s3(
    request: pytest.FixtureRequest,
    tenant: Tenant,
    tmp_path: Path,
    make_gateway: Callable[..., Gateway],
    launch: Callable[..., Process],
    cleanup: ExitStack,
) -> Clients:
    """The clients of a new bucket. An indirect parameter names the server's fixture."""
    server = request.getfixturevalue(getattr(request, "param", "seaweedfs")).wait_ready()
    store = cleanup.enter_context(closing(Store(server, tenant.name)))
    return Clients(store, tenant, tmp_path, make_gateway, launch, cleanup)
