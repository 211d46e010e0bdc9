"""Nodes of the current build on the data directories of a release."""

from contextlib import ExitStack, closing

import pytest

from harness import Binaries, Cluster

from .clock import SOON_AFTER_S, backdated
from .levels import wait_level_raised
from .releases import Release


def unpack_into(cluster: Cluster, release: Release, name: str) -> Cluster:
    release.unpack(name, cluster.directory)
    cluster.operator_token = (cluster.directory / "operator.token").read_text()
    return cluster


class SharedNodes:
    """The running copies of one release's stored node, whose start costs more than most tests."""

    def __init__(self, binaries: Binaries, directories: pytest.TempPathFactory) -> None:
        self._binaries, self._directories = binaries, directories
        self._running: dict[tuple[Release, bool], Cluster] = {}
        self._stack = ExitStack()

    def get(self, release: Release, is_backdated: bool) -> Cluster:
        if any(other != release for other, _ in self._running):
            self.close()

        if (release, is_backdated) not in self._running:
            cluster = Cluster(self._directories.mktemp("stored"), self._binaries, 1)
            self._stack.enter_context(closing(cluster))
            if is_backdated:
                cluster.nodes[0].env |= backdated(SOON_AFTER_S)
            wait_level_raised(unpack_into(cluster, release, "node.tar.xz").start())
            self._running[release, is_backdated] = cluster
        return self._running[release, is_backdated]

    def close(self) -> None:
        self._running.clear()
        self._stack.close()
