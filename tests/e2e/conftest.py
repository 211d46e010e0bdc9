"""Fixtures for the end-to-end tests. Process logs stay in each test's `tmp_path`."""

import gc
import itertools
import os
import signal
import sys
import tempfile
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from harness import Binaries, Cluster, Postgres, Process, Service


@pytest.fixture(scope="session")
def binaries() -> Binaries:
    return Binaries.from_environment()


@pytest.fixture(scope="session")
def postgres() -> Iterator[Postgres]:
    with closing(Postgres()) as server:
        yield server


@pytest.fixture
def cleanup() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def make_cluster(tmp_path: Path, binaries: Binaries, cleanup: ExitStack) -> Callable[..., Cluster]:
    """Create a `Cluster`. Pass `start=False` to configure individual nodes first."""
    numbers = itertools.count(1)

    def make(
        size: int = 3,
        *,
        binaries: Binaries = binaries,
        config: dict[str, Any] | None = None,
        proxied: bool = False,
        start: bool = True,
    ) -> Cluster:
        cluster = Cluster(tmp_path / f"cluster-{next(numbers)}", binaries, size, config, proxied)
        cleanup.callback(cluster.close)
        return cluster.start() if start else cluster

    return make


@pytest.fixture
def make_service(tmp_path: Path, binaries: Binaries, cleanup: ExitStack) -> Callable[..., Service]:
    """Start an example `Service` that trusts a cluster."""

    def make(
        name: str, cluster: Cluster, *args: str, db: str | Path | None = None, binaries: Binaries = binaries
    ) -> Service:
        service = Service(name, tmp_path, binaries, cluster.urls, db)
        cleanup.callback(service.kill)
        return service.start(*args)

    return make


@pytest.fixture
def spawn(tmp_path: Path, cleanup: ExitStack) -> Callable[..., Process]:
    """Start a background `Process` that is stopped after the test."""
    numbers = itertools.count(1)

    def start(*command: object, **options: Any) -> Process:
        process = Process(command, tmp_path / f"process-{next(numbers)}", **options)
        cleanup.callback(process.stop)
        return process

    return start


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector from scanning the imported modules again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Spare each Node.js process the parsing of the machine's CAs, which can triple the time of its start."""
    with pytest.MonkeyPatch.context() as patch:
        # Only long tests download packages.
        if not item.get_closest_marker("long"):
            patch.delenv("NODE_EXTRA_CA_CERTS", raising=False)
        return (yield)


def pytest_configure(config: pytest.Config) -> None:
    # A command without a cluster would otherwise use the developer's own, from `gateway add --global`.
    state = tempfile.TemporaryDirectory(prefix="ringfence-state-")
    config.add_cleanup(state.cleanup)
    os.environ["XDG_STATE_HOME"] = state.name
    # Container images often set PYTHONDONTWRITEBYTECODE. Each process would then compile its imports again.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    sys.dont_write_bytecode = False
    # A background job ignores these signals, and its children would too. A handler is not inherited.
    for number in (signal.SIGINT, signal.SIGQUIT, signal.SIGHUP):
        if signal.getsignal(number) == signal.SIG_IGN:
            signal.signal(number, lambda *_: None)
