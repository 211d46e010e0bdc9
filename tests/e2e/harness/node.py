"""One `ringfence serve` process."""

import json
from pathlib import Path
from typing import Any

import httpx

from .api import HTTP
from .binaries import Binaries
from .ports import reserve_port
from .process import Process
from .proxy import Proxy
from .wait import wait_until


def toml_value(value: Any) -> str:
    """Encode a value as TOML, with dictionaries as inline tables."""
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key} = {toml_value(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list | tuple):
        return "[" + ", ".join(map(toml_value, value)) + "]"
    return json.dumps(value)


class Node:
    """A node. Changes to `binaries`, `env`, `wrapper` and `config` (dotted TOML keys) apply at its start."""

    def __init__(self, node_id: int, directory: Path, binaries: Binaries, proxied: bool = False) -> None:
        api_port, peer_port = reserve_port(), reserve_port()
        self.id = node_id
        self.binaries = binaries
        self.url = f"http://127.0.0.1:{api_port}"
        self.proxy = Proxy(peer_port) if proxied else None
        self.peer_address = self.proxy.address if self.proxy else f"127.0.0.1:{peer_port}"
        self.data_dir = directory / f"node-{node_id}"
        self.config_file = directory / f"node-{node_id}.toml"
        self.env: dict[str, str] = {}
        # A command that runs the node, such as a profiler.
        self.wrapper: list[str] = []
        self.config: dict[str, Any] = {
            "node.id": node_id,
            "node.data_dir": self.data_dir.name,
            "api.listen": f"127.0.0.1:{api_port}",
            "peer.listen": f"127.0.0.1:{peer_port}",
            "peer.advertise": self.peer_address,
            "cluster.initial": [],
            "auth.operator_token_file": "operator.token",
            "signing.key_files": ["signing.pem"],
            "audit.key_file": "audit.key",
        }
        self._process: Process | None = None

    def __repr__(self) -> str:
        return f"node {self.id}"

    @property
    def process(self) -> Process:
        assert self._process, f"{self} was never started"
        return self._process

    @property
    def running(self) -> bool:
        return self._process is not None and self._process.running

    @property
    def log(self) -> str:
        """The output since the last start."""
        return self.process.stdout + self.process.stderr

    def write_config(self) -> Path:
        self.config_file.write_text("".join(f"{k} = {toml_value(v)}\n" for k, v in self.config.items()))
        return self.config_file

    def start(self, *args: str) -> "Node":
        """Start the process without waiting for it."""
        assert not self.running, f"{self} is already running"
        command = [*self.wrapper, self.binaries.ringfence, "serve", "--config", self.write_config(), *args]
        self._process = Process(command, self.data_dir, self.env)
        return self

    def try_start(self) -> bool:
        """Start the node and return whether it became ready instead of exiting."""
        self.start()
        readiness = f"{self.url}/readyz"
        wait_until(f"{self} is ready or exits", lambda: not self.running or HTTP.get(readiness).is_success)
        return self.running

    def startup_error(self) -> str:
        """Start the node, assert that it refuses to run, and return its message."""
        self.start("--bootstrap")
        wait_until(f"{self} exits or listens", lambda: not self.running or HTTP.get(f"{self.url}/healthz"))
        assert not self.running, f"{self} started"
        assert self.process.wait() != 0 and "panicked" not in self.log, self.log
        return self.log

    def stop(self) -> int:
        return self.process.stop()

    def kill(self) -> None:
        if self._process:
            self._process.kill()

    def get(self, path: str) -> httpx.Response:
        """Send an unauthenticated request."""
        assert self.running, f"{self} exited:\n{self.log[-2000:]}"
        return HTTP.get(self.url + path)

    def wait_listening(self) -> "Node":
        wait_until(f"{self} listens", lambda: self.get("/healthz").is_success)
        return self

    def wait_ready(self, timeout_s: float = 60) -> "Node":
        wait_until(f"{self} is ready", lambda: self.get("/readyz").is_success, timeout_s)
        return self

    def metrics(self) -> dict[str, float]:
        """Return all samples by name, labels included."""
        lines = self.get("/metrics").text.splitlines()
        samples = (line.rsplit(" ", 1) for line in lines if line.startswith("ringfence_"))
        return {name: float(value) for name, value in samples}

    def metric(self, name: str) -> float | None:
        return self.metrics().get(name)

    @property
    def applied_index(self) -> int:
        return int(self.metric("ringfence_raft_applied_index") or 0)
