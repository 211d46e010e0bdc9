"""One TLS cluster for the tests that do not disturb it, and factories for those that do."""

import itertools
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from gateway.http_support import SECRET, tracker_config
from harness import Binaries, Process, wait_until
from harness.gateway import MockUpstream

from .deployment import SLOW_TIMERS_ENV, Deployment
from .installation import Installation
from .load import Billing, serve_billing
from .network import Network, unavailable


# Most modules do not use it, and three idle nodes cost more CPU time than their start.
@pytest.fixture(scope="module")
def deployment(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Deployment]:
    with closing(Deployment(tmp_path_factory.mktemp("deploy"), binaries)) as shared:
        yield shared.start(SLOW_TIMERS_ENV)


@pytest.fixture(scope="module")
def profile(deployment: Deployment) -> Path:
    """The profile of the tenant `default`."""
    return deployment.create_tenant(deployment.directory.parent / "default")


@pytest.fixture
def make_deployment(tmp_path: Path, binaries: Binaries, cleanup: ExitStack) -> Callable[..., Deployment]:
    """Run `cluster init` with these options. No node is started."""
    numbers = itertools.count(1)

    def make(*options: object, size: int = 3) -> Deployment:
        deployment = Deployment(tmp_path / f"deployment-{next(numbers)}", binaries, *options, size=size)
        return cleanup.enter_context(closing(deployment))

    return make


@pytest.fixture
def network(tmp_path: Path, binaries: Binaries) -> Iterator[Network]:
    if reason := unavailable():
        pytest.skip(reason)
    with closing(Network(tmp_path / "network", binaries)) as hosts:
        yield hosts.start()


@pytest.fixture
def installation(tmp_path: Path, binaries: Binaries) -> Iterator[Installation]:
    if reason := unavailable():
        pytest.skip(reason)
    with closing(Installation(tmp_path / "network", binaries)) as hosts:
        yield hosts.start()


@pytest.fixture
def billing(installation: Installation) -> Iterator[Billing]:
    with serve_billing(installation) as server:
        yield server


@pytest.fixture
def upstream() -> Iterator[MockUpstream]:
    with closing(MockUpstream()) as mock:
        yield mock


@pytest.fixture
def start_gateway(
    tmp_path: Path, binaries: Binaries, upstream: MockUpstream, spawn: Callable[..., Process]
) -> Callable[..., tuple[Process, str]]:
    """Start a gateway for the ticket API with a profile. Returns its process and URL."""

    def start(profile: Path, env: Mapping[str, str] | None = None) -> tuple[Process, str]:
        config, secret = tmp_path / "gateway.toml", tmp_path / "secret"
        config.write_text(tracker_config(upstream.url, top='listen = "127.0.0.1:0"'))
        secret.touch(mode=0o600)
        secret.write_text(SECRET)
        env = {"RINGFENCE_DIR": str(profile), **(env or {})}
        process = spawn(binaries.ringfence, "gateway", "--config", config, env=env)
        wait_until("the gateway listens", lambda: "\n" in process.stdout or not process.running)
        assert process.stdout.startswith("listening"), process.stderr
        return process, process.stdout.split()[1]

    return start
