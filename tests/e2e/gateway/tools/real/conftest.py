import itertools
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path

import pytest

from approvals.rules.tenant import Run, Tenant
from harness import Binaries
from harness.gateway import Gateway

from ...real.support import on_free_port
from .hosts import CLIENTS, Endpoint, Host
from .servers import Repository

PLACEHOLDER = "<tmp_path>"


@pytest.fixture
def notes(tmp_path: Path) -> Path:
    """A directory for the filesystem server."""
    directory = tmp_path / "notes"
    directory.mkdir()
    (directory / "plan.txt").write_text("first\n")
    (directory / "other.txt").write_text("other\n")
    return directory


@pytest.fixture
def repository(tmp_path: Path, cleanup: ExitStack) -> Repository:
    repository = Repository(tmp_path / "repository")
    cleanup.callback(repository.release)
    return repository


@pytest.fixture(scope="session")
def drafts() -> dict[tuple[str, ...], str]:
    """The output for each list of arguments, with PLACEHOLDER for the test's directory in both."""
    return {}


@pytest.fixture
def draft(binaries: Binaries, drafts: dict[tuple[str, ...], str], tmp_path: Path) -> Callable[..., str]:
    """Return the output of `gateway init --mcp` on a free port. It is cached, because it starts a server."""

    def init(name: str, command: Sequence[str], *options: object) -> str:
        args = ("--name", name, *options, *(("--", *command) if command else ()))
        key = tuple(str(arg).replace(str(tmp_path), PLACEHOLDER) for arg in args)
        if key not in drafts:
            printed = binaries.cli("gateway", "init", "--mcp", *args).stdout
            drafts[key] = on_free_port(printed).replace(str(tmp_path), PLACEHOLDER)
        return drafts[key].replace(PLACEHOLDER, str(tmp_path))

    return init


@pytest.fixture
def connect(tmp_path: Path, cleanup: ExitStack) -> Callable[..., Host]:
    """Connect one of `CLIENTS` to an endpoint."""
    numbers = itertools.count(1)

    def start(endpoint: Endpoint, client: str = "python-old") -> Host:
        host = CLIENTS[client](tmp_path / f"host-{next(numbers)}")
        cleanup.callback(host.close)
        host.connect(endpoint)
        return host

    return start


@pytest.fixture
def agent(connect: Callable[..., Host], tenant: Tenant, binaries: Binaries) -> Callable[..., Host]:
    """Connect to an upstream through a gateway, by default as a new run."""

    def start(
        gateway: Gateway,
        name: str,
        client: str = "python-old",
        transport: str = "http",
        run: Run | None = None,
    ) -> Host:
        token = (run or Run(tenant)).api.token
        if transport == "http":
            return connect(Endpoint(f"{gateway.url}/{name}/mcp", token), client)
        command = [str(binaries.ringfence), "mcp", "--gateway", gateway.url, "--upstream", name]
        return connect(Endpoint(command=command, env=tenant.cluster.cli_env(token)), client)

    return start
