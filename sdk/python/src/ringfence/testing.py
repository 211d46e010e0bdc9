"""Test grants, and fixtures for a throwaway cluster, which pytest loads once the package is installed.

If your tests clone a guarded database with `CREATE DATABASE … TEMPLATE`, as Django's `--parallel` does, the
guard takes each clone for a restore, and agents' writes get `503 busy` for at least five seconds. A test's
clone has lost nothing, so run `UPDATE ringfence.history SET timeline = DEFAULT` in it first.
"""

import json
import os
import shutil
import subprocess
import sysconfig
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from . import Client, ConfigurationError, Unavailable
from ._local_grants import LocalGrants, local_grants

__all__ = [
    "LocalCluster",
    "LocalGrants",
    "local_cluster",
    "local_grants",
    "ringfence_client",
    "ringfence_cluster",
]

# Longer than `ringfence up` waits for a leader, so that its own error is the one reported.
_START_TIMEOUT_S = 90
_STOP_TIMEOUT_S = 60
_CONNECTION_VARIABLES = ("URL", "TOKEN", "CA_FILE", "CLIENT_CERT_FILE", "CLIENT_KEY_FILE")


class LocalCluster:
    """A running cluster on loopback.

    Attributes:
        directory: The directory with its data and logs.
        urls: The URLs of its nodes.
    """

    def __init__(self, directory: Path, cleanup: ExitStack) -> None:
        details = json.loads((directory / "cluster.json").read_bytes())
        self.directory = directory
        self.urls: list[str] = [node["api"] for node in details["nodes"]]
        self._tokens: dict[str, str] = details["tokens"]
        self._cleanup = cleanup

    def token(self, role: str = "orchestrator") -> str:
        """Return the token of a role."""
        if role not in self._tokens:
            raise ConfigurationError(f"no token for role {role!r}; use one of: {', '.join(self._tokens)}")
        return self._tokens[role]

    def client(self, role: str = "orchestrator") -> Client:
        """Return a new client for a role. It is closed with the cluster."""
        return self._cleanup.enter_context(Client(self.urls, self.token(role)))

    def env(self, role: str = "orchestrator") -> dict[str, str]:
        """Return the variables that connect another process to the cluster."""
        return {"RINGFENCE_URL": ",".join(self.urls), "RINGFENCE_TOKEN": self.token(role)}


@contextmanager
def local_cluster(directory: str | os.PathLike[str], nodes: int = 1) -> Iterator[LocalCluster]:
    """Run `ringfence up` on free ports for the duration of a `with` block.

    Args:
        directory: The directory for the cluster's data and logs. It is created if necessary.
        nodes: The number of nodes.
    """
    path = Path(directory).absolute()
    command = [_find_program(), "up", "--port", "0", "--nodes", str(nodes), "--dir", str(path)]
    env = {name: value for name, value in os.environ.items() if not name.startswith("RINGFENCE_")}
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    log = path / "up.log"
    with ExitStack() as cleanup:
        output = cleanup.enter_context(log.open("wb"))
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=env)
        cleanup.callback(_stop, process)
        _wait_ready(process, log)
        yield LocalCluster(path, cleanup)


def _find_program() -> str:
    directory = os.environ.get("RINGFENCE_BIN_DIR") or None
    # ringfence-bin installs the program beside the interpreter, which is on PATH only in an activated venv.
    default = os.pathsep.join([sysconfig.get_path("scripts"), *os.get_exec_path()])
    if program := shutil.which("ringfence", path=directory or default):
        return program
    raise ConfigurationError(
        f"the ringfence program is not in {directory or 'PATH'}; install the ringfence-bin wheel, "
        "run `cargo install --path . --locked` in a clone of ringfence, "
        "or set RINGFENCE_BIN_DIR to the directory that contains it"
    )


def _wait_ready(process: subprocess.Popen[bytes], log: Path) -> None:
    deadline = time.monotonic() + _START_TIMEOUT_S
    while process.poll() is None and time.monotonic() < deadline:
        if any(line.startswith(b"ready ") for line in log.read_bytes().splitlines()):
            return
        time.sleep(0.02)
    output = log.read_text("utf-8", "replace").strip()
    raise Unavailable(f"the local cluster did not start; its logs are in {log.parent}\n{output}")


def _stop(process: subprocess.Popen[bytes]) -> None:
    # SIGKILL would leave the nodes running.
    process.terminate()
    process.wait(_STOP_TIMEOUT_S)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini(
        "ringfence_nodes", "Number of nodes in the ringfence_cluster fixture. Default: 1.", default="1"
    )


@pytest.fixture(scope="session")
def ringfence_cluster(
    pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[LocalCluster]:
    """A local cluster that all tests share. The option `ringfence_nodes` sets its size. Default: 1."""
    nodes = int(pytestconfig.getini("ringfence_nodes"))
    with local_cluster(tmp_path_factory.mktemp("ringfence"), nodes) as cluster:
        yield cluster


@pytest.fixture
def ringfence_client(ringfence_cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """An orchestrator client. Also points the environment at the cluster, and revokes leftover runs.

    During the test, `ringfence.Client()` and child processes also use the local cluster. A client that is
    created at import time comes too early for that, and reads your own environment, so import such code
    inside the test.
    """
    for name in _CONNECTION_VARIABLES:
        monkeypatch.delenv(f"RINGFENCE_{name}", raising=False)
    monkeypatch.setenv("RINGFENCE_DIR", str(ringfence_cluster.directory))
    with Client(role="admin") as admin:
        # Runs of fixtures with a wider scope must outlive the test.
        earlier = _active_runs(admin)
        with Client() as client:
            yield client
        for run in _active_runs(admin) - earlier:
            admin.revoke_run(run, reason="the test has ended")


def _active_runs(client: Client) -> set[str]:
    return {run["id"] for run in client.runs(state="active")}
