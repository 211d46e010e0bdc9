"""One node for the tests that do not disturb it, and factories for those that do."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from gateway.conftest import make_agent, make_gateway, tenant, upstream
from gateway.presets.conftest import launch
from gateway.tools.conftest import make_mock
from harness import Binaries, Cluster, Node
from harness.gateway import MockUpstream
from operating.deploy.conftest import make_deployment, start_gateway
from operating.deploy.deployment import Deployment

from .clock import Clock
from .tls_site import TlsSite

__all__ = [
    "launch",
    "make_agent",
    "make_deployment",
    "make_gateway",
    "make_mock",
    "start_gateway",
    "tenant",
    "upstream",
]


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path_factory.mktemp("maintenance"), binaries, 1)) as shared:
        yield shared.start()


@pytest.fixture
def own(make_cluster: Callable[..., Cluster]) -> Cluster:
    """The test's own cluster of one node, which is not started."""
    return make_cluster(1, start=False)


@pytest.fixture
def node(own: Cluster) -> Node:
    return own.nodes[0]


@pytest.fixture
def clock(tmp_path: Path) -> Clock:
    return Clock(tmp_path / "clock")


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    return tmp_path / "monday.backup"


@pytest.fixture
def site(make_deployment: Callable[..., Deployment], upstream: MockUpstream, cleanup: ExitStack) -> TlsSite:
    """A TLS node and its gateway. Neither is started."""
    return TlsSite(make_deployment(size=1), upstream, cleanup)
