"""One node for the package, and a new tenant for each test."""

import os
import sys
import textwrap
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
import ringfence

from approvals.rules.tenant import Tenant
from harness import Binaries, Cluster, Process
from harness.gateway import MockUpstream

from .support import IDLE, Relay


@pytest.fixture(autouse=True)
def no_ambient_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in list(os.environ):
        if name.startswith("RINGFENCE_") and name != "RINGFENCE_BIN_DIR":
            monkeypatch.delenv(name)
    monkeypatch.setenv("no_proxy", "*")


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"


@pytest.fixture(scope="package")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path_factory.mktemp("sdk-python"), binaries, 1)) as cluster:
        yield cluster.start()


@pytest.fixture
def cluster(
    request: pytest.FixtureRequest, shared_cluster: Cluster, make_cluster: Callable[..., Cluster]
) -> Cluster:
    """The shared node, or a new cluster for a test that is marked with `three_nodes`."""
    return make_cluster(request.param) if hasattr(request, "param") else shared_cluster


@pytest.fixture
def tenant(cluster: Cluster) -> Tenant:
    return Tenant(cluster)


@pytest.fixture
def connect(cluster: Cluster, tenant: Tenant, cleanup: ExitStack) -> Callable[..., ringfence.Client]:
    """Create a client that tries the leader first."""

    def make(role: str = "orchestrator", url: str | None = None, timeout: float = 60) -> ringfence.Client:
        urls = cluster.urls
        if len(urls) > 1:
            urls.sort(key=cluster.leader().url.__ne__)
        return cleanup.enter_context(
            ringfence.Client(url or urls, getattr(tenant, role).token, timeout=timeout)
        )

    return make


@pytest.fixture
def client(connect: Callable[..., ringfence.Client]) -> ringfence.Client:
    return connect()


@pytest.fixture
def run(client: ringfence.Client) -> Iterator[ringfence.Run]:
    with client.run("test") as run:
        yield run


@pytest.fixture
def relay(cluster: Cluster) -> Iterator[Relay]:
    with closing(Relay(cluster.urls[0])) as relay:
        yield relay


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    executor = ThreadPoolExecutor(8)
    yield executor
    executor.shutdown(wait=False)


@pytest.fixture
def script(
    cluster: Cluster, tenant: Tenant, spawn: Callable[..., Process], tmp_path: Path
) -> Callable[..., Process]:
    """Run Python source in a new process, in `tmp_path`."""

    def start(source: str, **env: str) -> Process:
        prelude = IDLE + "import asyncio, os, time, ringfence\nclient = ringfence.Client()\n"
        env = cluster.cli_env(tenant.orchestrator.token) | env
        return spawn(sys.executable, "-uc", prelude + textwrap.dedent(source), env=env, cwd=tmp_path)

    return start


@pytest.fixture
def upstream() -> Iterator[MockUpstream]:
    with closing(MockUpstream()) as upstream:
        yield upstream
