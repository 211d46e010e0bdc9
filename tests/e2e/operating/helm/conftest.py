"""A control plane that the package shares, and a separate one for each test that runs pods."""

import uuid
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from harness import Binaries, wait_until

from .control_plane import RESTRICTED, ControlPlane
from .kubelet import Kubelet
from .shell import NAMESPACE, Operator


@pytest.fixture(scope="package")
def control_plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    with ExitStack() as stack:
        yield ControlPlane(tmp_path_factory.mktemp("control-plane"), stack)


@pytest.fixture
def namespace(control_plane: ControlPlane) -> str:
    name = f"n-{uuid.uuid4().hex[:12]}"
    body = {"metadata": {"name": name, "labels": RESTRICTED}}
    control_plane.client.post("/api/v1/namespaces", json=body).raise_for_status()
    wait_until("the namespace has its service account", lambda: control_plane.list(name, "serviceaccounts"))
    return name


@pytest.fixture
def operator(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, binaries: Binaries
) -> Iterator[Operator]:
    with ExitStack() as stack:
        plane = ControlPlane(tmp_path_factory.mktemp("control-plane"), stack)
        kubelet = stack.enter_context(
            closing(Kubelet(plane, NAMESPACE, binaries.ringfence, tmp_path / "pods"))
        )
        yield Operator(tmp_path, binaries, plane, kubelet)
