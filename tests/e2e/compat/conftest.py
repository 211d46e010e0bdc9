"""Fixtures for the compatibility tests. A test that needs a release runs once for each."""

import os
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from harness import Binaries, Cluster, wait_until

from .levels import levels
from .releases import RELEASES, Release
from .replication import CONFIG
from .shop import Shop


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect the cases of other releases than RINGFENCE_RELEASE, which scripts/upgrade-test can set."""
    if not (version := os.environ.get("RINGFENCE_RELEASE")):
        return

    def is_selected(item: pytest.Item) -> bool:
        return not hasattr(item, "callspec") or str(item.callspec.params.get("release", version)) == version

    config.hook.pytest_deselected(items=[item for item in items if not is_selected(item)])
    items[:] = filter(is_selected, items)


@pytest.fixture(params=RELEASES, ids=str)
def release(request: pytest.FixtureRequest) -> Any:
    return request.param


@pytest.fixture
def old(release: Release) -> Binaries:
    """The binaries of the release."""
    if not (directory := os.environ.get("RINGFENCE_RELEASES_DIR")):
        pytest.skip("needs the binaries of earlier releases; run scripts/upgrade-test")
    return Binaries(Path(directory, release.commit))


@pytest.fixture
def old_cluster(make_cluster: Callable[..., Cluster], old: Binaries, release: Release) -> Cluster:
    """Three nodes of the release."""
    cluster = make_cluster(binaries=old, config=CONFIG)
    wait_until(f"{release} has reached its feature level", lambda: levels(cluster) == {release.level})
    return cluster


@pytest.fixture
def expected(release: Release) -> Any:
    """The tokens of the stored node, and the state that the release showed before it was killed."""
    return release.read_json("node-state.json.xz")


@pytest.fixture
def unpack_node(make_cluster: Callable[..., Cluster], release: Release) -> Callable[[str], Cluster]:
    """Put the current build on a copy of one of the release's data directories, without starting it."""

    def unpack(name: str) -> Cluster:
        cluster = make_cluster(1, start=False)
        release.unpack(name, cluster.directory)
        cluster.operator_token = (cluster.directory / "operator.token").read_text()
        return cluster

    return unpack


@pytest.fixture
def stored(unpack_node: Callable[[str], Cluster]) -> Cluster:
    return unpack_node("node.tar.xz")


@pytest.fixture
def shop() -> Iterator[Shop]:
    with closing(Shop()) as upstream:
        yield upstream
