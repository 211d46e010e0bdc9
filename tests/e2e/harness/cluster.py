"""A cluster of `ringfence serve` processes."""

import secrets
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from .api import Api
from .binaries import Binaries
from .node import Node
from .wait import wait_until

# The default timers take most of a node's idle CPU time. These suit a cluster that keeps its leader.
SLOW_TIMERS = {"raft.heartbeat_ms": 300, "raft.election_ms": 600}
# For a sole node that many tests share, and that is never restarted.
IDLE_TIMERS = {"raft.heartbeat_ms": 2000, "raft.election_ms": 4000}


class Cluster:
    """Nodes that share keys in one directory. With `proxied`, a `Proxy` is in front of each peer port."""

    def __init__(
        self,
        directory: Path,
        binaries: Binaries,
        size: int = 3,
        config: Mapping[str, Any] | None = None,
        proxied: bool = False,
    ) -> None:
        self.directory = directory
        self.binaries = binaries
        self.nodes: list[Node] = []
        self.operator_token = secrets.token_hex(16)
        self._config = dict(config or {})
        if size == 1 and SLOW_TIMERS.keys().isdisjoint(self._config):
            self._config |= SLOW_TIMERS
        self._proxied = proxied
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "operator.token").touch(mode=0o600)
        (directory / "operator.token").write_text(self.operator_token)
        binaries.cli("cluster", "keygen", directory / "signing.pem")
        binaries.cli("audit", "keygen", directory / "audit.key")
        founders = [self.new_node() for _ in range(size)]
        for node in founders:
            node.config["cluster.initial"] = [f"{each.id}={each.peer_address}" for each in founders]

    def new_node(self) -> Node:
        """Configure a node with the next ID. It is neither started nor a member."""
        node = Node(len(self.nodes) + 1, self.directory, self.binaries, self._proxied)
        node.config.update(self._config)
        self.nodes.append(node)
        return node

    def start(self, timeout_s: float = 60) -> "Cluster":
        """Start all nodes, bootstrap if necessary, and wait until all are ready."""
        for node in self.nodes[1:]:
            node.start()
        self.nodes[0].start("--bootstrap")
        for node in self.nodes:
            node.wait_ready(timeout_s)
        return self

    def add_member(self) -> Node:
        """Start a new node and make it a voter."""
        members = ",".join(self.urls)
        node = self.new_node().start().wait_listening()
        self.cli("cluster", "add", node.id, node.peer_address, "--url", members)
        return node.wait_ready()

    def close(self) -> None:
        for node in self.nodes:
            node.kill()
            if node.proxy:
                node.proxy.close()

    @property
    def running(self) -> list[Node]:
        return [node for node in self.nodes if node.running]

    @property
    def urls(self) -> list[str]:
        """The API URLs of the running nodes."""
        return [node.url for node in self.running]

    def leader(self) -> Node:
        def only_leader() -> Node | None:
            leaders = [node for node in self.running if node.metric("ringfence_raft_leader") == 1]
            return leaders[0] if len(leaders) == 1 else None

        return wait_until("there is one leader", only_leader)

    def followers(self) -> list[Node]:
        leader = self.leader()
        return [node for node in self.running if node is not leader]

    def wait_caught_up(self, node: Node, timeout_s: float = 60) -> None:
        """Wait until `node` has applied everything that the leader has applied now."""
        index = self.leader().applied_index
        wait_until(f"{node} has applied entry {index}", lambda: node.applied_index >= index, timeout_s)

    @property
    def operator(self) -> Api:
        return Api(self.urls, self.operator_token)

    def role(self, role: str, name: str | None = None, tenant: str = "default") -> Api:
        """Create a role token."""
        body = {"name": name or role, "role": role, "tenant": tenant}
        return Api(self.urls, self.operator.call("POST", "/v1/tokens", body)["secret"])

    def run(self, **fields: Any) -> Api:
        """Create a run and return its credential."""
        run = self.role("orchestrator").call("POST", "/v1/runs", {"name": "test", **fields})
        return Api(self.urls, run["token"])

    def cli_env(self, token: str | None = None) -> dict[str, str]:
        return {"RINGFENCE_URL": ",".join(self.urls), "RINGFENCE_TOKEN": token or self.operator_token}

    def cli(
        self, *args: object, token: str | None = None, binaries: Binaries | None = None, check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Run the CLI against the running nodes, by default as the operator."""
        return (binaries or self.binaries).cli(*args, env=self.cli_env(token), check=check)
