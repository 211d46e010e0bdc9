"""Single-node clusters that are filled once. Each test gets the data directory as SIGKILL left it."""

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


@pytest.fixture(scope="session")
def large_history(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> History:
    return fill(tmp_path_factory.mktemp("evicted"), binaries, ENOUGH_TO_EVICT)


@pytest.fixture
def cached(small_history: History) -> Iterator[History]:
    """A stopped node whose state has a summary of every archived operation."""
    yield from fresh_copy(small_history)


@pytest.fixture
def evicted(large_history: History) -> Iterator[History]:
    """A stopped node whose oldest operations are only on disk."""
    yield from fresh_copy(large_history)
