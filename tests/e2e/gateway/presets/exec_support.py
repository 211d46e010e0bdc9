"""A mock upstream behind a gateway, and commands that run under `ringfence exec` until a test ends them."""

import re
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from approvals.rules.tenant import Tenant
from harness import Process, wait_until
from harness.gateway import Gateway

from ..transparent.support import route, upstream_table

HOST = "api.example.test"
SITE = f"https://{HOST}"
FILE = f"{SITE}/ops/files/a"
TICKETS = f"{SITE}/ops/tickets"
HOSTS = f'hosts = ["{HOST}"]'
ROUTES = "".join(
    [
        *(route(method, "/files/{*name}") for method in ("GET", "PUT", "DELETE")),
        route("POST", "/tickets", "creates = true"),
    ]
)
CURL = ("curl", "--silent", "--show-error", "--max-time", "50")
GATED_FILES = {"scope": "ops/files/**", "approval": "per_operation"}
CA_VARIABLES = (
    "SSL_CERT_FILE",
    "REQUESTS_CA_BUNDLE",
    "CURL_CA_BUNDLE",
    "AWS_CA_BUNDLE",
    "GIT_SSL_CAINFO",
    "NODE_EXTRA_CA_CERTS",
    "PIP_CERT",
    "DENO_CERT",
)
# Publishes its environment in the directory $0, and waits until an exit code appears there.
_IDLE = """
env -0 > "$0/new" && mv "$0/new" "$0/env" && echo $$ > "$0/pid"
until [ -s "$0/exit" ]; do sleep 0.2; done
exit "$(cat "$0/exit")"
"""


def api_config(url: str, options: str = HOSTS) -> str:
    return upstream_table(url, options) + ROUTES


def put(url: str = FILE, body: str = "x") -> list[str]:
    """Return a curl command that prints the response and exits with 22 if it is an error."""
    return [*CURL, "--fail-with-body", "--request", "PUT", "--data-binary", body, url]


def output(process: Process, code: int = 0) -> str:
    """Wait for the exit code and return the standard output."""
    assert process.wait() == code, process.stdout + process.stderr
    return process.stdout


def wait_for_message(process: Process, pattern: str) -> re.Match[str]:
    def find() -> re.Match[str] | None:
        is_running, found = process.running, re.search(pattern, process.stderr)
        assert found or is_running, f"exited without printing {pattern!r}: {process.stderr}"
        return found

    return wait_until(f"{pattern!r} is printed", find, timeout_s=30)


def pending_approval(tenant: Tenant) -> Any:
    [approval] = wait_until(
        "an approval is pending", lambda: tenant.approver.items("/v1/approvals", state="pending"), 30
    )
    return approval


def approve(tenant: Tenant, approval: Any) -> None:
    tenant.approve(approval | {"approval": approval["id"]})


def deny(tenant: Tenant, approval: Any, reason: str) -> None:
    tenant.approver.call("POST", f"/v1/approvals/{approval['id']}/deny", {"reason": reason})


def operations(tenant: Tenant) -> list[Any]:
    return tenant.auditor.items("/v1/operations")


def runs(tenant: Tenant) -> list[Any]:
    return tenant.orchestrator.items("/v1/runs")


def usage(run: Any) -> str:
    """Return "idle" for a shared run between two commands, and otherwise its state."""
    is_idle = run["state"] == "active" and run["labels"].get("exec_command") == "none"
    return "idle" if is_idle else str(run["state"])


def is_alive(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


@dataclass(frozen=True)
class Response:
    """What curl saw. `status` is 0 if there was no response."""

    status: int
    body: str
    error: str


class Session:
    """An idle command under `exec`. Clients run with its environment, as its child processes would."""

    def __init__(
        self,
        launch: Callable[..., Process],
        parent: Path,
        gateway: Gateway | None,
        *options: object,
        prefix: Sequence[object] = (),
        **settings: Any,
    ) -> None:
        self._directory = Path(tempfile.mkdtemp(prefix="session-", dir=parent))
        self.process = launch(gateway, [*prefix, "sh", "-c", _IDLE, self._directory], *options, **settings)
        self.pid = int(wait_until("the command has started", self._pid, timeout_s=30))
        entries = (self._directory / "env").read_text().split("\0")[:-1]
        self.env = dict(entry.split("=", 1) for entry in entries)

    def _pid(self) -> str:
        assert self.process.running, f"exec exited: {self.process.stderr}"
        file = self._directory / "pid"
        return file.read_text() if file.exists() else ""

    def run(self, *command: object) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [str(part) for part in command],
            cwd=self.env["HOME"],
            env=self.env,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )

    def output(self, *command: object) -> str:
        result = self.run(*command)
        assert result.returncode == 0, result.stdout + result.stderr + self.process.stderr
        return result.stdout

    def curl(self, *args: object) -> Response:
        result = self.run(*CURL, "--write-out", "%{http_code}", *args)
        return Response(int(result.stdout[-3:]), result.stdout[:-3], result.stderr)

    def put(self, url: str = FILE, body: str = "x") -> Response:
        return self.curl("--request", "PUT", "--data-binary", body, url)

    def finish(self, code: int = 0) -> int:
        """Make the command exit with `code`, and return the exit code of `exec`."""
        (self._directory / "exit").write_text(str(code))
        return self.process.wait()
