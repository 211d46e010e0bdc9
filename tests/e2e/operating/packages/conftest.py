"""The packages of the build under test, and a directory outside the checkout."""

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from harness import Binaries

from .debian import build_packages
from .host import Host


@pytest.fixture(scope="package")
def packages(binaries: Binaries) -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="ringfence-packages-") as directory:
        yield build_packages(binaries, Path(directory))


@pytest.fixture
def machine(cleanup: ExitStack) -> Host:
    """This machine, in a directory that other users can write to, unlike `tmp_path`."""
    directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="ringfence-")))
    directory.chmod(0o1777)
    return Host(directory)
