import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from approvals.rules.tenant import Tenant
from harness import Process
from harness.gateway import Gateway

from ..presets.conftest import launch as launch
from .github_site import github_certificate as github_certificate
from .github_site import github_site as github_site
from .recorder import RECORD
from .replay.capture import Capture
from .replay.recording import RECORDED_CASES, Recording, title
from .rows import Case, Row
from .runner import Testbed, check
from .s3_clients import Clients
from .s3_store import Moto, Store


@pytest.fixture(scope="package")
def moto(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Moto]:
    with closing(Moto(tmp_path_factory.mktemp("moto"))) as server:
        yield server


@pytest.fixture
def s3(
    request: pytest.FixtureRequest,
    tenant: Tenant,
    tmp_path: Path,
    make_gateway: Callable[..., Gateway],
    launch: Callable[..., Process],
    cleanup: ExitStack,
) -> Clients:
    """The clients of a new bucket. An indirect parameter names the server's fixture."""
    server = request.getfixturevalue(getattr(request, "param", "seaweedfs")).wait_ready()
    store = cleanup.enter_context(closing(Store(server, tenant.name)))
    return Clients(store, tenant, tmp_path, make_gateway, launch, cleanup)


@pytest.fixture
def capture(request: pytest.FixtureRequest, cleanup: ExitStack) -> Capture:
    """A confined case is compared with the recording of `Case.RUN`, and never replaces it."""
    is_confined = request.node.get_closest_marker("confined")
    return Capture(cleanup, is_recording=bool(os.environ.get(RECORD)) and not is_confined)


@pytest.fixture
def make_gateway(
    request: pytest.FixtureRequest, make_gateway: Callable[..., Gateway], tenant: Tenant
) -> Callable[..., Gateway]:
    """In a test with a `capture`, the gateway is between its relays."""

    def make_tapped(config: str, files: Mapping[str, str]) -> Gateway:
        capture: Capture = request.getfixturevalue("capture")
        # The tenant names the bucket or the namespace. An alias of the same length keeps protobuf valid.
        capture.traffic.aliases[tenant.name] = "collision-test"
        gateway = make_gateway(capture.tap_upstream(config), files)
        gateway.url = capture.tap_gateway(gateway.url)
        return gateway

    return make_tapped if "capture" in request.fixturenames else make_gateway


@pytest.fixture
def check_recorded(request: pytest.FixtureRequest, capture: Capture) -> Callable[[Row, Case, Testbed], None]:
    """Check a case, and then compare its requests with its recording, or replace that."""

    def run(row: Row, case: Case, testbed: Testbed) -> None:
        check(row, case, testbed, capture.begin)
        if case in RECORDED_CASES:
            recording = Recording(request.module)
            conclude = recording.save if capture.is_recording else recording.compare
            conclude(title(row, case), capture.finish())

    return run
