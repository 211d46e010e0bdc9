"""Policies and approvals, as an operator uses them."""

from pathlib import Path

from approvals.rules.tenant import Tenant
from harness import Process

from ..presets.github_stripe_support import deny, pending_approval, wait_while_running


def install_starter(tenant: Tenant, directory: Path, preset: str, name: str) -> None:
    file, cli = str(directory / "policy.yaml"), tenant.cluster.cli
    url = "https://code.example.test"
    cli("gateway", "init", "--preset", preset, "--name", name, "--upstream-url", url, "--policy", file)
    version = tenant.admin.send("GET", "/v1/policies").headers["etag"].strip('"')
    cli("policy", "put", file, "--if-match", version, token=tenant.admin.token)


def needs_person(tenant: Tenant, process: Process) -> bool:
    """Wait for a command to end, and deny the approval that it asks for."""

    def is_held() -> bool:
        return "is waiting for approval" in process.stderr

    wait_while_running(process, "it ends or is held", lambda: not process.running or is_held())
    if is_held():
        deny(tenant, pending_approval(tenant, process), "not today")
        assert process.wait() != 0
    return is_held()


def shown(tenant: Tenant, process: Process) -> str:
    """Return the view of the approval that a command waits for."""
    approval = pending_approval(tenant, process)["id"]
    return tenant.cluster.cli("approval", "show", approval, token=tenant.approver.token).stdout
