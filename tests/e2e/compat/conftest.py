"""Fixtures for the compatibility tests. A test that needs a release runs once for each."""

import os
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from harness import Binaries, Cluster

from .releases import RELEASES, Release
from .shop import Shop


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
def expected(release: Release) -> Any:
    """The tokens of the stored node, and the state that the release showed before it was killed."""
    return release.read_json("node-state.json.xz")


@pytest.fixture
def stored(make_cluster: Callable[..., Cluster], release: Release) -> Cluster:
    """The current build on a copy of the release's data directory, not yet started."""
    cluster = make_cluster(1, start=False)
    release.unpack("node.tar.xz", cluster.directory)
    cluster.operator_token = (cluster.directory / "operator.token").read_text()
    return cluster


@pytest.fixture
def shop() -> Iterator[Shop]:
    with closing(Shop()) as upstream:
        yield upstream
