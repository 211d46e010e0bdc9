"""Fixtures for the compatibility tests. A test that needs a release runs once for each."""

import os
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from harness import Binaries, Cluster, wait_until

from .levels import HOLD, levels
from .releases import PREVIOUS, RELEASES, Release
from .replication import CONFIG
from .shop import Shop
from .stored import SharedNodes, unpack_into
from .tree import extract_with_own_sdks


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run the users of each release's shared nodes in a row, and after the other tests of this directory."""

    def shared_release(item: Any) -> str:
        return str(item.callspec.params["release"]) if "shared_nodes" in item.fixturenames else ""

    own = {index: item for index, item in enumerate(items) if item.path.parent == Path(__file__).parent}
    for index, item in zip(own, sorted(own.values(), key=shared_release), strict=True):
        items[index] = item


@pytest.fixture(params=RELEASES, ids=str)
def release(request: pytest.FixtureRequest) -> Any:
    return request.param


@pytest.fixture(scope="session")
def old() -> Binaries:
    """The binaries of the previous release."""
    if not (directory := os.environ.get("RINGFENCE_RELEASES_DIR")):
        pytest.skip("needs the binaries of the previous release; run scripts/upgrade-test")
    return Binaries(Path(directory, PREVIOUS.commit))


@pytest.fixture(scope="session")
def old_source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The source tree of the previous release."""
    return extract_with_own_sdks(PREVIOUS, tmp_path_factory.mktemp("release"))


@pytest.fixture
def old_cluster(make_cluster: Callable[..., Cluster], old: Binaries) -> Cluster:
    """Three nodes of the previous release, which hold its feature level."""
    # Under load the state grows to megabytes, which a debug build is slow to encode.
    config = CONFIG | {"raft.snapshot_every": 500, "raft.compare_every_ms": 1000, HOLD: PREVIOUS.level}
    cluster = make_cluster(binaries=old, config=config)
    wait_until(f"{PREVIOUS} has reached its feature level", lambda: levels(cluster) == {PREVIOUS.level})
    return cluster


@pytest.fixture
def expected(release: Release) -> Any:
    """The tokens of the stored node, and the state that the release showed before it was killed."""
    return release.read_json("node-state.json.xz")


@pytest.fixture
def unpack_node(make_cluster: Callable[..., Cluster], release: Release) -> Callable[[str], Cluster]:
    """Put the current build on a copy of one of the release's data directories, without starting it."""
    return lambda name: unpack_into(make_cluster(1, start=False), release, name)


@pytest.fixture
def stored(unpack_node: Callable[[str], Cluster]) -> Cluster:
    return unpack_node("node.tar.xz")


@pytest.fixture(scope="package")
def shared_nodes(binaries: Binaries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedNodes]:
    with closing(SharedNodes(binaries, tmp_path_factory)) as nodes:
        yield nodes


@pytest.fixture
def opened(shared_nodes: SharedNodes, release: Release) -> Cluster:
    """The stored node at the newest level. It is shared, so a test may change only its own objects."""
    return shared_nodes.get(release, is_backdated=False)


@pytest.fixture
def recent(shared_nodes: SharedNodes, release: Release) -> Cluster:
    """Like `opened`, at a time when nothing has expired."""
    return shared_nodes.get(release, is_backdated=True)


@pytest.fixture
def shop() -> Iterator[Shop]:
    with closing(Shop()) as upstream:
        yield upstream
