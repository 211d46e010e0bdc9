"""A state store that has no locks, and fixtures that run OpenTofu against it under `exec`."""

import base64
import os
import re
import shutil
import signal
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from approvals.rules.tenant import Tenant
from harness import Process, wait_until
from harness.gateway import Gateway, MockUpstream, Received, Reply

from ..real.support import program, run_client

PASSWORD = "state-store-7Qx9Lm4Vw"
CREDENTIAL = "Basic " + base64.b64encode(f"tofu:{PASSWORD}".encode()).decode()
ADDRESS = "https://states.ringfence.test/prod"
ENV = {"CHECKPOINT_DISABLE": "1", "TF_CLI_ARGS": "-no-color", "TF_INPUT": "0"}
TTL_S = 3
TTL = ("--ttl", f"{TTL_S}s")
# Time for the cluster to expire a lease, and for the test to notice, on a busy machine.
SLACK_S = 3
APPLY = "tofu apply -auto-approve"
# An apply pauses between reading and saving the state for as long as the file `hold` exists.
MAIN = """
terraform {
  backend "http" {}
}

variable "owner" {}

resource "terraform_data" "app" {
  input            = var.owner
  triggers_replace = var.owner

  provisioner "local-exec" {
    command = "echo $PPID >pid.new && mv pid.new pid && while [ -e hold ]; do sleep 0.1; done"
  }
}
"""
Start = Callable[..., Process]
Checkout = Callable[[str], Path]
Holders = Callable[[], list[Any]]


class Store:
    """Serves GET and one method that saves. Any other request gets 405."""

    def __init__(self, upstream: MockUpstream) -> None:
        self.method, self.upstream = "POST", upstream
        self.states: dict[str, bytes] = {}
        upstream.default = self.respond

    def respond(self, request: Received) -> Reply:
        if request.headers.get("authorization") != CREDENTIAL:
            return Reply(401)
        if request.method == self.method:
            self.states[request.path] = request.body
            return Reply(200)
        if request.method != "GET":
            return Reply(405)
        return Reply(200, self.states[request.path]) if request.path in self.states else Reply(404)

    @property
    def owners(self) -> list[str]:
        """The owner in each state that was saved with one, in order."""
        resources = (each for request in self.upstream.writes for each in request.json()["resources"])
        return [each["instances"][0]["attributes"]["input"]["value"] for each in resources]


@dataclass(frozen=True)
class Apply:
    """An apply that holds the lock and has not saved yet. `process` is `exec`, and `pid` is OpenTofu."""

    process: Process
    home: Path
    pid: int

    def finish(self) -> int:
        (self.home / "hold").unlink()
        return self.process.wait()


def store_config(url: str) -> str:
    return f"""
        [upstreams.states]
        preset = "terraform"
        url = "{url}"
        auth = {{ type = "basic", username = "tofu", secret_file = "password" }}"""


def succeeded(process: Process) -> str:
    assert process.wait() == 0, process.stderr
    return process.stdout


def failure(process: Process) -> str:
    """Return the error that OpenTofu printed, on one line and without the lines that `exec` adds."""
    assert process.wait() == 1, process.stdout + process.stderr
    return " ".join(re.sub(r"(?m)^ringfence: .*\n", "", process.stderr).split())


@pytest.fixture
def store(upstream: MockUpstream) -> Store:
    return Store(upstream)


@pytest.fixture
def gateway(make_gateway: Callable[..., Gateway], upstream: MockUpstream, store: Store) -> Gateway:
    return make_gateway(store_config(upstream.url), {"password": PASSWORD})


@pytest.fixture
def checkout(tmp_path: Path) -> Checkout:
    """Return the directory of an owner, whose name the apply writes into the state."""
    program("tofu", "opentofu")

    def checkout(owner: str) -> Path:
        home = tmp_path / owner
        home.mkdir(exist_ok=True)
        (home / "main.tf").write_text(MAIN)
        return home

    return checkout


@pytest.fixture(scope="module")
def initialized(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A `.terraform` directory. It fits every test, because the address comes from the environment."""
    home = tmp_path_factory.mktemp("initialized")
    (home / "main.tf").write_text(MAIN)
    with closing(MockUpstream()) as empty:
        empty.default = Reply(404)
        finished = run_client(home, program("tofu", "opentofu"), "init", TF_HTTP_ADDRESS=empty.url, **ENV)
    assert finished.returncode == 0, finished.stderr
    return home / ".terraform"


@pytest.fixture
def start(launch: Start, gateway: Gateway, checkout: Checkout, initialized: Path) -> Start:
    """Start a shell command under `exec` in an owner's directory, which is initialized on first use."""

    def start(
        owner: str,
        command: str,
        *options: str,
        token: str | None = None,
        env: Mapping[str, str] | None = None,
    ) -> Process:
        home = checkout(owner)
        env = {**ENV, "TF_HTTP_ADDRESS": ADDRESS, "TF_VAR_owner": owner, **(env or {})}
        if not (home / ".terraform").exists() and command != "tofu init":
            shutil.copytree(initialized, home / ".terraform")
        return launch(gateway, ["sh", "-c", command], *options, home=home, token=token, env=env)

    return start


@pytest.fixture
def begin(start: Start, checkout: Checkout) -> Callable[..., Apply]:
    def begin(
        owner: str,
        *options: str,
        command: str = f"exec {APPLY}",
        meanwhile: Callable[[], object] = lambda: None,
        **fields: Any,
    ) -> Apply:
        home = checkout(owner)
        (home / "hold").touch()
        process = start(owner, command, *options, **fields)
        meanwhile()

        def has_begun() -> bool:
            assert process.running, process.stderr
            return (home / "pid").exists()

        wait_until(f"the apply of {owner} has begun", has_begun)
        return Apply(process, home, int((home / "pid").read_text()))

    return begin


@pytest.fixture
def holders(tenant: Tenant) -> Holders:
    return lambda: tenant.orchestrator.call("GET", "/v1/resources/states/prod")["holders"]


@pytest.fixture
def leases(holders: Holders) -> Callable[[], list[str]]:
    return lambda: [each["lease"] for each in holders()]


def wait_for_expiry(holders: Holders) -> None:
    wait_until("the lock is free", lambda: not holders(), TTL_S + SLACK_S)


@contextmanager
def expired(holders: Holders, *pids: int) -> Iterator[None]:
    """Stop processes, run the block once their lock has expired, and let them continue."""
    assert len(holders()) == 1
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    wait_for_expiry(holders)
    yield
    for pid in pids:
        os.kill(pid, signal.SIGCONT)
