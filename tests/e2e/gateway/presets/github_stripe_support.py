"""Runs the clients of the `github` and `stripe` presets with and without `ringfence exec`."""

import itertools
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from approvals.rules.tenant import Tenant
from harness import Process, wait_until
from harness.process import QUICK_GO

from ..real.support import TOOLS

Start = Callable[..., Process]


def installed(tool: str, path: str) -> Path:
    file = TOOLS / tool / path
    assert file.exists(), f"{file} is missing; run `scripts/setup {tool}`"
    return file


def direct_starter(home: Path, variables: Mapping[str, object], cleanup: ExitStack) -> Start:
    """Return a function that starts a command without ringfence and without the developer's settings."""
    home.mkdir()
    numbers = itertools.count(1)
    variables = {"HOME": home, "PATH": f"{TOOLS}/bin:{os.environ['PATH']}", "DO_NOT_TRACK": 1, **variables}
    clean = [
        "env",
        "-i",
        "-C",
        home,
        *(f"{name}={value}" for name, value in {**QUICK_GO, **variables}.items()),
    ]

    def start(command: Sequence[object]) -> Process:
        process = Process([*clean, *command], home.with_name(f"{home.name}-{next(numbers)}"))
        cleanup.callback(process.kill)
        return process

    return start


def output(process: Process) -> str:
    """Wait for a command to succeed, and return its standard output."""
    assert process.wait() == 0, process.stdout + process.stderr
    return process.stdout


def wait_while_running(process: Process, description: str, probe: Callable[[], Any]) -> Any:
    def check() -> Any:
        running, result = process.running, probe()
        assert result or running, f"exited before {description}: {process.stdout}{process.stderr}"
        return result

    return wait_until(description, check)


def client_errors(process: Process) -> str:
    """Return standard error without the lines of `exec`, which also reports each rejection."""
    return "\n".join(line for line in process.stderr.splitlines() if not line.startswith("ringfence: "))


def operations(tenant: Tenant) -> list[tuple[str, str, str]]:
    """Return the resource, action and state of each operation, sorted."""
    items = tenant.auditor.items("/v1/operations")
    return sorted((item["resource"], item["action"], item["state"]) for item in items)


def pending_approval(tenant: Tenant, process: Process) -> Any:
    """Wait until `exec` prints that a request needs approval, and return the only pending approval."""
    wait_while_running(process, "the link is printed", lambda: "is waiting for approval" in process.stderr)
    [approval] = tenant.approver.items("/v1/approvals", state="pending")
    assert approval["id"] in process.stderr
    return approval


def approve(tenant: Tenant, approval: Any) -> None:
    body = {"fingerprint": approval["fingerprint"]}
    tenant.approver.call("POST", f"/v1/approvals/{approval['id']}/approve", body)


def deny(tenant: Tenant, approval: Any, reason: str) -> None:
    tenant.approver.call("POST", f"/v1/approvals/{approval['id']}/deny", {"reason": reason})
