"""Helpers shared by the tests of real upstreams."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import httpx

from approvals.rules.tenant import Run, Tenant
from harness import REPOSITORY, Process, wait_until
from harness.gateway import DROP, Received, Reply
from harness.process import QUICK_GO

TOOLS = REPOSITORY / "target/tools"


def program(name: str, tool: str) -> str:
    path = shutil.which(name, path=f"{TOOLS}/bin:{os.environ['PATH']}:/usr/sbin")
    assert path, f"{name} is missing; run `scripts/setup {tool}`"
    return path


def confine_options(*variables: str) -> list[str]:
    """Return the options that confine a command, but leave it the test tools and these variables."""
    reserved = ("HOME", "HTTP_PROXY", "HTTPS_PROXY", "RINGFENCE_")
    return [
        "--confine",
        *(f"--read={path}" for path in (TOOLS, sys.prefix, sys.base_prefix)),
        *(f"--env={name}" for name in variables if not name.startswith(reserved)),
    ]


def wait_ready(server: Process, probe: Callable[[], object]) -> None:
    def is_ready() -> object:
        assert server.running, f"the server exited: {server.stdout}{server.stderr}"
        return probe()

    wait_until("the server is ready", is_ready, timeout_s=180)


def on_free_port(config: str) -> str:
    return re.sub(r"(?m)^listen = .*", 'listen = "127.0.0.1:0"', config)


def recipe(name: str, url: str) -> str:
    """Return a shipped recipe with only its addresses changed."""
    config = (REPOSITORY / f"examples/gateway/{name}.toml").read_text()
    return re.sub(r"(?m)^url = .*", f'url = "{url}"', on_free_port(config))


def holder(tenant: Tenant, scope: str, mode: str = "exclusive", ttl_ms: int = 300_000) -> Run:
    run = Run(tenant)
    run.lease = run.api.acquire(scope, mode, ttl_ms=ttl_ms)
    return run


def result(response: httpx.Response) -> int | str:
    """Return the gateway's error code, or the status if the response is the upstream's."""
    return str(response.headers.get("ringfence-error", "")) or response.status_code


def relay(server: httpx.Client, lose_response: bool = False) -> Callable[[Received], Reply]:
    """Return a responder that makes a `MockUpstream` forward requests to a real server."""

    def forward(request: Received) -> Reply:
        response = server.request(request.method, request.path, headers=request.headers, content=request.body)
        headers = {
            name: value for name, value in response.headers.items() if name in ("content-type", "etag")
        }
        return DROP if lose_response else Reply(response.status_code, response.content, headers)

    return forward


def resolve(tenant: Tenant, unknown: httpx.Response) -> None:
    """Record that the operation of a response succeeded."""
    path = f"/v1/operations/{unknown.headers['ringfence-operation']}/resolve"
    tenant.approver.call("POST", path, {"state": "succeeded", "evidence": "checked at the upstream"})


def run_client(home: Path, *command: object, **env: str) -> subprocess.CompletedProcess[str]:
    """Run a third-party client in `home`, with none of the developer's settings or credentials."""
    home.mkdir(exist_ok=True)
    return subprocess.run(
        [str(part) for part in command],
        cwd=home,
        env={"HOME": str(home), "PATH": os.defpath, **QUICK_GO, **env},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
