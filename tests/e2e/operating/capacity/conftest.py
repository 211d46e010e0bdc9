"""Single-node clusters that are filled once. Each test gets the data directory as SIGKILL left it."""

import shlex
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from harness import Binaries, Cluster

from .history import ENOUGH_TO_ARCHIVE, ENOUGH_TO_EVICT, History


def fill(directory: Path, binaries: Binaries, count: int) -> History:
    # Snapshots compact the log, so that replaying it cannot recreate the archive.
    config = {"raft.snapshot_every": count // 10}
    with closing(Cluster(directory, binaries, 1, config)) as cluster:
        history = History(cluster.start(), count)
        history.assert_retained(history.node)
        history.assert_calls_replay(history.node)
    history.node.data_dir.rename(directory / "filled")
    return history


def fresh_copy(history: History) -> Iterator[History]:
    shutil.rmtree(history.node.data_dir, ignore_errors=True)
    shutil.copytree(history.cluster.directory / "filled", history.node.data_dir)
    with closing(history.cluster):
        yield history


@pytest.fixture(scope="session")
def small_history(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> History:
    return fill(tmp_path_factory.mktemp("cached"), binaries, ENOUGH_TO_ARCHIVE)


def with_small_cache(directory: Path, binaries: Binaries) -> Binaries:
    """Wrap a build with injected bugs, so that its nodes and restores cache only 400 summaries."""
    wrapper, program = directory / "ringfence", shlex.quote(str(binaries.ringfence))
    wrapper.write_text(f'#!/bin/sh\nexport RINGFENCE_SMALL_ARCHIVE_CACHE=1\nexec {program} "$@"\n')
    wrapper.chmod(0o755)
    return Binaries(directory)


@pytest.fixture(scope="session")
def large_history(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> History:
    return fill(tmp_path_factory.mktemp("evicted"), binaries, ENOUGH_TO_EVICT)


@pytest.fixture(scope="session")
def small_cache_history(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> History:
    directory = tmp_path_factory.mktemp("evicted")
    return fill(directory, with_small_cache(directory, binaries), 2 * ENOUGH_TO_ARCHIVE)


@pytest.fixture
def cached(small_history: History) -> Iterator[History]:
    """A stopped node whose state has a summary of every archived operation."""
    yield from fresh_copy(small_history)


@pytest.fixture(params=["small_cache_history", pytest.param("large_history", marks=pytest.mark.long)])
def evicted(request: pytest.FixtureRequest) -> Iterator[History]:
    """A stopped node whose oldest operations are only on disk."""
    yield from fresh_copy(request.getfixturevalue(request.param))


@pytest.fixture(params=["small_history", pytest.param("large_history", marks=pytest.mark.long)])
def history(request: pytest.FixtureRequest) -> Iterator[History]:
    """A stopped node of either kind."""
    yield from fresh_copy(request.getfixturevalue(request.param))
