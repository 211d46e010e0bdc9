"""The packages of the build under test, and a directory outside the checkout."""

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from harness import REPOSITORY, Binaries

from .host import Host


@pytest.fixture(scope="package")
def packages(binaries: Binaries) -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="ringfence-packages-") as directory:
        host = Host(Path(directory))
        # A debug build's symbols take long to compress.
        host.run("strip", "-o", "ringfence", binaries.ringfence)
        host.run(REPOSITORY / "scripts/package", "--binary", "ringfence", "--out", "out")
        yield host.directory / "out"


@pytest.fixture
def machine(cleanup: ExitStack) -> Host:
    """This machine, in a directory that other users can write to, unlike `tmp_path`."""
    directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="ringfence-")))
    directory.chmod(0o1777)
    return Host(directory)
