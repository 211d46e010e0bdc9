"""The steps of an admin and of an approver."""

from pathlib import Path
from typing import Any

from approvals.rules.tenant import Tenant
from harness import Process

from ..presets.github_stripe_support import approve, output, wait_while_running

DENIED = "denies this write"
VOIDED = "has changed since this write was shown"


def install_starter_policy(tenant: Tenant, preset: str, directory: Path) -> None:
    file = directory / "starter.yaml"
    tenant.cluster.cli("gateway", "init", "--preset", preset, "--policy", file)
    version = tenant.admin.send("GET", "/v1/policies").headers["etag"]
    installed = tenant.cluster.cli("policy", "put", file, "--if-match", version, token=tenant.admin.token)
    assert "warning" not in installed.stderr, installed.stderr


def pending(tenant: Tenant) -> list[Any]:
    return tenant.approver.items("/v1/approvals", state="pending")


def held(tenant: Tenant, process: Process) -> Any:
    """Wait for the first approval that a command needs."""
    first, *_ = wait_while_running(process, "an approval is pending", lambda: pending(tenant))
    return tenant.approver.call("GET", f"/v1/approvals/{first['id']}")


def approved(tenant: Tenant, process: Process) -> Any:
    """Approve the one held write of a command, which must then succeed."""
    approval = held(tenant, process)
    approve(tenant, approval)
    output(process)
    return approval


def allow(tenant: Tenant, approval: Any, count: int) -> None:
    tenant.cluster.cli("approval", "allow", approval["id"], "--count", count, token=tenant.approver.token)


def view(approval: Any) -> Any:
    return approval["command"]["$request"]["view"]


def assert_fails(process: Process, reason: str) -> None:
    assert process.wait() != 0 and reason in process.stderr, process.stdout + process.stderr
