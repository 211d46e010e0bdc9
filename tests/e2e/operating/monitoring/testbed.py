"""A cluster and a gateway under steady traffic, which Prometheus monitors."""

import shutil
import ssl
import threading
import uuid
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import httpx

from approvals.rules.tenant import Run, Tenant
from gateway.http_support import BODY, SECRET, TICKET, tracker_config
from harness import Binaries, Cluster, Node, reserve_port
from harness.gateway import Gateway, MockUpstream

from .prometheus import Prometheus
from .watch import Watch

# A busy machine must not cause an election.
TIMERS = {"raft.heartbeat_ms": 200, "raft.election_ms": 600}


@contextmanager
def repeating(action: Callable[[], object], pause_s: float = 0) -> Iterator[None]:
    """Repeat an action in the background. Its exception is raised at the end."""
    done = threading.Event()

    def repeat() -> None:
        while not done.wait(pause_s):
            action()

    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(repeat)
        try:
            yield
        finally:
            done.set()
        result.result()


class Site:
    """Nothing runs before `start`. The peer ports and the gateway use TLS."""

    prometheus: Prometheus
    watch: Watch
    tenant: Tenant
    gateway: Gateway

    def __init__(self, directory: Path, binaries: Binaries, cleanup: ExitStack, size: int) -> None:
        self.directory = directory
        self.binaries = binaries
        self._cleanup = cleanup
        self.cluster = cleanup.enter_context(closing(Cluster(directory, binaries, size, TIMERS, size > 1)))
        self.ca_file = directory / "issued/ca.pem"
        self.targets: dict[str, str] = {}
        for node in self.cluster.nodes:
            self._enroll(node)

    def start(
        self, speed: int = 30, gateway: bool = False, upstreams: str = "", active: Collection[str] = ()
    ) -> Watch:
        """`upstreams` is TOML for further upstreams of the gateway. `active` alerts are expected at once."""
        if gateway:
            self.targets["gateway"] = f"https://127.0.0.1:{reserve_port()}"
        self.prometheus = Prometheus(self.directory / "prometheus", speed, self.ca_file, self.targets)
        self._cleanup.callback(self.prometheus.process.kill)
        self.tenant = Tenant(self.cluster if self.cluster.running else self.cluster.start())
        if gateway:
            self._start_gateway(upstreams)
            self._start_traffic(pause_s=10 / speed)
        self.prometheus.scrape(self.targets)
        self.watch = Watch(self.prometheus, speed, active)
        return self.watch

    def new_node(self, replaces: Node | None = None) -> Node:
        """Configure a node and make it a target, without starting it."""
        self._enroll(node := self.cluster.new_node())
        if replaces:
            del self.targets[f"node-{replaces.id}"]
        self.prometheus.scrape(self.targets)
        return node

    def add(self, node: Node, *options: str) -> None:
        self.cluster.cli("cluster", "add", node.wait_listening().id, node.peer_address, *options)
        node.wait_ready()

    def forget(self, node: Node) -> None:
        del self.targets[f"node-{node.id}"]
        self.prometheus.scrape(self.targets)

    def install_certificate(self, node: Node | None, days: int = 365, gap_minutes: float = 0) -> None:
        """Copy a new certificate and then its key to a node, or to the gateway."""
        number, name = (node.id, f"node-{node.id}") if node else (99, "gateway")
        issued = self.ca_file.parent
        options = ["--name=ringfence", f"--node={number}=127.0.0.1", f"--days={days}"]
        self.binaries.cli("cluster", "certs", "--dir", issued, *options)
        shutil.move(issued / f"node-{number}.pem", self.directory / f"{name}.pem")
        if gap_minutes:
            self.watch.pass_minutes(gap_minutes)
        shutil.move(issued / f"node-{number}-key.pem", self.directory / f"{name}-key.pem")

    def wrapped(self, script: str) -> Binaries:
        """Return binaries that run a shell script, in which "$@" is the real command."""
        file = self.directory / "wrapped/ringfence"
        file.parent.mkdir()
        file.write_text(f'#!/bin/sh\nset -- "{self.binaries.ringfence}" "$@"\n{script}\n')
        file.chmod(0o755)
        return Binaries(file.parent)

    def resolve_unknown(self) -> None:
        """Resolve unknown operations from now on, because an interrupted write becomes one only later."""
        self._cleanup.enter_context(repeating(self._resolve, 1))

    def _resolve(self) -> None:
        for operation in self.tenant.auditor.items("/v1/operations", state="unknown"):
            command = ["op", "resolve", operation["id"], "failed", "--evidence=checked"]
            self.cluster.cli(*command, token=self.tenant.approver.token)

    def _enroll(self, node: Node) -> None:
        name = f"node-{node.id}"
        self.install_certificate(node)
        node.config |= {"tls.peer_cert_file": f"{name}.pem", "tls.peer_key_file": f"{name}-key.pem"}
        node.config["tls.ca_file"] = str(self.ca_file)
        self.targets[name] = node.url

    def _start_gateway(self, upstreams: str) -> None:
        self.upstream = self._cleanup.enter_context(closing(MockUpstream()))
        self.install_certificate(None)
        top = f"""listen = "{self.targets["gateway"].removeprefix("https://")}"
            tls = {{ cert_file = "gateway.pem", key_file = "gateway-key.pem" }}"""
        config = tracker_config(self.upstream.url, top=top) + upstreams
        self.gateway = Gateway(self.directory, self.cluster, config, {"secret": SECRET}, self.tenant.name)
        client = httpx.Client(
            verify=ssl.create_default_context(cafile=self.ca_file), trust_env=False, timeout=60
        )
        self.gateway.client = self._cleanup.enter_context(client)
        self._cleanup.callback(self.gateway.kill)
        self.gateway.start()

    def _start_traffic(self, pause_s: float) -> None:
        """Send requests at a fixed rate, as independent agents do, however long each one takes."""
        run = Run(self.tenant).api
        run.acquire("tickets/ops/**", ttl_ms=3_600_000)
        pool = self._cleanup.enter_context(ThreadPoolExecutor(64))

        def read_and_write() -> None:
            ticket = f"{TICKET}{uuid.uuid4().int % 10**12}"
            with suppress(httpx.TransportError):
                self.gateway.request(run, "PUT", ticket, BODY)
                self.gateway.request(run, "GET", ticket)

        self._cleanup.enter_context(repeating(lambda: pool.submit(read_and_write), pause_s))


def restart(node: Node) -> None:
    node.stop()
    node.start().wait_ready()
