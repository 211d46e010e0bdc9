"""A TLS cluster on loopback that runs from the directories of `cluster init`."""

import shutil
import ssl
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import httpx

from harness import Api, Binaries, Process, wait_until
from harness.cluster import SLOW_TIMERS
from harness.ports import PEER_PORT_DISTANCE, reserve_node_ports

SLOW_TIMERS_ENV = {f"RINGFENCE_{key.replace('.', '_').upper()}": str(ms) for key, ms in SLOW_TIMERS.items()}


class DeployedNode:
    """One `node-N` directory. Changes to `directory` and `env` apply at the next start."""

    process: Process

    def __init__(self, deployment: "Deployment", node_id: int) -> None:
        self.deployment = deployment
        self.id = node_id
        self.port = reserve_node_ports()
        self.url = f"https://127.0.0.1:{self.port}"
        self.peer_address = f"127.0.0.1:{self.port + PEER_PORT_DISTANCE}"
        self.argument = f"{node_id}=127.0.0.1:{self.port}"
        self.directory = deployment.directory / f"node-{node_id}"
        self.env: dict[str, str] = {}

    def __repr__(self) -> str:
        return f"node {self.id}"

    @property
    def config_file(self) -> Path:
        return self.directory / "node.toml"

    @property
    def log(self) -> str:
        return self.process.stdout + self.process.stderr

    def start(self, *args: str) -> "DeployedNode":
        command = [self.deployment.binaries.ringfence, "serve", "--config", self.config_file, *args]
        self.process = Process(command, self.deployment.directory.parent / f"serve-{self.id}", self.env)
        return self

    def kill(self) -> None:
        if hasattr(self, "process"):
            self.process.kill()

    def wipe(self) -> None:
        self.kill()
        shutil.rmtree(self.directory / "data")

    def get(self, path: str) -> httpx.Response:
        assert self.process.running, f"{self} exited:\n{self.log[-2000:]}"
        return self.deployment.http.get(self.url + path)

    def wait_ready(self) -> None:
        wait_until(f"{self} is ready", lambda: self.get("/readyz").is_success)

    def wait_unready(self, reason: str) -> str:
        """Wait until `/readyz` gives a reason that contains this text, and return the response body."""

        def body() -> str | None:
            response = self.get("/readyz")
            assert not response.is_success, f"{self} is ready"
            return response.text if reason in response.text else None

        return wait_until(f"{self} reports {reason!r}", body, 30)


class Deployment:
    """The output of `cluster init OPTIONS` in `PARENT/prod`. No node is started."""

    def __init__(self, parent: Path, binaries: Binaries, *options: object, size: int = 3) -> None:
        parent.mkdir(exist_ok=True)
        self.directory = parent / "prod"
        self.binaries = binaries
        self.nodes = [DeployedNode(self, node_id) for node_id in range(1, size + 1)]
        members = (f"--node={node.argument}" for node in self.nodes)
        binaries.cli("cluster", "init", "--dir", self.directory, *members, *options)
        self.client = self.directory / "client"
        self.tls = ssl.create_default_context(cafile=self.client / "ca.pem")
        limits = httpx.Limits(max_keepalive_connections=0)
        self.http = httpx.Client(verify=self.tls, timeout=30, trust_env=False, limits=limits)

    def start(self, env: Mapping[str, str] | None = None) -> "Deployment":
        """Start all nodes and wait until they are ready."""
        for node in self.nodes:
            node.env.update(env or {})
            node.start(*(["--bootstrap"] if len(self.nodes) == 1 else []))
        return self.wait_ready()

    def wait_ready(self) -> "Deployment":
        for node in self.nodes:
            node.wait_ready()
        return self

    def close(self) -> None:
        for node in self.nodes:
            node.kill()

    def cli(
        self, *args: object, profile: Path | None = None, check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Run the CLI with a profile, by default the operator's."""
        return self.binaries.cli(*args, env={"RINGFENCE_DIR": str(profile or self.client)}, check=check)

    def issue(self, *args: object, check: bool = True) -> subprocess.CompletedProcess[str]:
        return self.binaries.cli("cluster", "issue", "--dir", self.directory, *args, check=check)

    def create_tenant(self, profile: Path, name: str = "default") -> Path:
        self.cli("tenant", "create", name, "--dir", profile)
        return profile

    def api(self, profile: Path, role: str) -> Api:
        token = (profile / f"{role}.token").read_text().strip()
        return Api([node.url for node in self.nodes], token, self.http)

    def run(self, profile: Path) -> Api:
        """Create a run and return its credential."""
        orchestrator = self.api(profile, "orchestrator")
        run = orchestrator.call("POST", "/v1/runs", {"name": "test"})
        return Api(orchestrator.urls, run["token"], self.http)

    def jwks(self) -> Any:
        return self.api(self.client, "operator").call("GET", "/.well-known/jwks.json")
