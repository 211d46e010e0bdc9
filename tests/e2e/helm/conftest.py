"""One control plane for the package."""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from .control_plane import ControlPlane


@pytest.fixture(scope="package")
def control_plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    with ExitStack() as stack:
        yield ControlPlane(tmp_path_factory.mktemp("control-plane"), stack)
