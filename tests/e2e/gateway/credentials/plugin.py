"""A local program that issues numbered credentials, in the convention of Kubernetes or of AWS."""

import json
import time
from pathlib import Path
from typing import Any

from harness.gateway import Received
from operating.maintenance.files import replace

CONVENTIONS = ("kubernetes", "aws")
LIFETIME_S = 3600
SCRIPT = """#!/bin/sh
cd "${0%/*}"
printf '%s\\n' "$@" >arguments
env >environment
echo $$ >>starts
while [ -e held ]; do sleep 0.1; done
. ./action
"""


def token(number: int) -> str:
    return f"canary-token-{number:03}-Qx7Zp9kLm4"


def token_of(request: Received) -> str:
    headers = request.headers
    return str(headers.get("x-amz-security-token", headers["authorization"].removeprefix("Bearer ")))


def kubeconfig(url: str, user: Any, cluster: Any = None) -> str:
    """Return a file with the context `prod`."""
    return json.dumps(
        {
            "clusters": [{"name": "cluster", "cluster": {"server": url, **(cluster or {})}}],
            "users": [{"name": "user", "user": user}],
            "contexts": [{"name": "prod", "context": {"cluster": "cluster", "user": "user"}}],
        }
    )


class Plugin:
    """The program does not finish while the file `held` exists. `secrets` has all that it has offered."""

    def __init__(self, directory: Path, convention: str) -> None:
        directory.mkdir()
        self.directory, self.convention = directory, convention
        self.program, self.held = directory / "issue", directory / "held"
        self.secrets: list[str] = []
        self.program.write_text(SCRIPT)
        self.program.chmod(0o700)
        (directory / "starts").touch()
        self.offer(0)

    def lines(self, name: str) -> list[str]:
        return (self.directory / name).read_text().splitlines()

    @property
    def pids(self) -> list[int]:
        return [int(pid) for pid in self.lines("starts")]

    def set_action(self, script: str) -> None:
        replace(self.directory / "action", script)

    def offer(self, number: int, expiry: int | str | None = LIFETIME_S) -> None:
        """Print this credential from now on. A numeric expiry is in seconds from the real time."""
        if isinstance(expiry, int):
            expiry = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + expiry))
        self.secrets.append(token(number))
        output: dict[str, Any]
        if self.convention == "aws":
            self.secrets.append(key := f"canary-key-{number:03}-Vw2Rt8Hs5")
            output = {"Version": 1, "AccessKeyId": f"ASIA{number}", "SecretAccessKey": key}
            output |= {"SessionToken": token(number), "Expiration": expiry}
        else:
            output = {"apiVersion": "client.authentication.k8s.io/v1", "kind": "ExecCredential"}
            output["status"] = {"token": token(number), "expirationTimestamp": expiry}
        self.set_action(f"echo '{json.dumps(output)}'")

    def kubeconfig(self, url: str, **settings: Any) -> str:
        plugin = {"apiVersion": "client.authentication.k8s.io/v1", "command": str(self.program), **settings}
        return kubeconfig(url, {"exec": plugin})

    @property
    def auth(self) -> str:
        if self.convention == "aws":
            process = f'credential_process = ["{self.program}"]'
            return f'{{ type = "aws_sigv4", region = "eu-west-1", service = "s3", {process} }}'
        return '{ type = "kubeconfig", secret_file = "kubeconfig", context = "prod" }'
