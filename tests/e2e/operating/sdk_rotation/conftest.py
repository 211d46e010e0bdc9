"""Each test runs the holders of both SDKs against one node."""

from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from harness import Cluster

from .support import PROGRAMS, Holder, Site, succeed


@pytest.fixture
def site(make_cluster: Callable[..., Cluster], tmp_path: Path) -> Site:
    return Site(make_cluster(1, start=False), tmp_path)


@pytest.fixture
def start_holders(site: Site, cleanup: ExitStack) -> Callable[..., list[Holder]]:
    def start(stderr: int | None = None) -> list[Holder]:
        holders = [cleanup.enter_context(closing(Holder(language, site, stderr))) for language in PROGRAMS]
        succeed(holders)
        return holders

    return start
