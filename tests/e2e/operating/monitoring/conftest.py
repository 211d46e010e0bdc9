"""Fixtures for the scenarios. With RINGFENCE_RECORD=1, each one that passes replaces its recording."""

import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path

import pytest

from harness import Binaries

from .promtool import replay
from .testbed import Site


@pytest.fixture
def scenario(
    request: pytest.FixtureRequest, tmp_path: Path, binaries: Binaries
) -> Callable[[int], AbstractContextManager[Site]]:
    """Provide a `Site` of some size. At the end of the block, every alert must clear."""

    @contextmanager
    def run(size: int) -> Iterator[Site]:
        with ExitStack() as cleanup:
            site = Site(tmp_path, binaries, cleanup, size)
            yield site
            recording = site.watch.finish()
        replay(recording, tmp_path)
        if os.environ.get("RINGFENCE_RECORD"):
            recording.save(request.node.name.removeprefix("test_"))

    return run
