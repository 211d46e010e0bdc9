"""Fixtures for the compatibility tests."""

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from harness import Binaries, Cluster

from .files import read_json, unpack


@pytest.fixture(scope="session")
def old() -> Binaries:
    """The binaries of release 0.1.0."""
    if not (directory := os.environ.get("RINGFENCE_OLD_BIN_DIR")):
        pytest.skip("needs the 0.1.0 binaries; run scripts/upgrade-test")
    return Binaries(Path(directory))


@pytest.fixture(scope="session")
def expected() -> Any:
    """The tokens of the stored node, and the state that 0.1.0 showed before it was killed."""
    return read_json("node-state.json.xz")


@pytest.fixture
def stored(make_cluster: Callable[..., Cluster]) -> Cluster:
    """The current build on a copy of the 0.1.0 data directory, not yet started."""
    cluster = make_cluster(1, start=False)
    unpack("node.tar.xz", cluster.directory)
    cluster.operator_token = (cluster.directory / "operator.token").read_text()
    return cluster
