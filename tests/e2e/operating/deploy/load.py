"""An agent that holds a lease with `lease exec` and writes through the gateways, and their upstream."""

import itertools
import threading
import uuid
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from socketserver import TCPServer

import httpx

from harness import wait_until

from .installation import GATEWAYS, Installation
from .network import WORKSTATION

GATEWAY_CONFIG = """
listen = "0.0.0.0:7300"
insecure_plaintext = true
[upstreams.billing]
mode = "explicit"
url = "http://workstation:8080"
routes = [{ method = "POST", path = "/refunds", resource = "orders/1", action = "refund" }]
"""


class Billing:
    """Counts the effects of each key. Responses wait while `responding` is cleared."""

    def __init__(self) -> None:
        self.effects: Counter[str] = Counter()
        self.responding = threading.Event()
        self.responding.set()


@contextmanager
def serve_billing(installation: Installation) -> Iterator[Billing]:
    """Start the upstream and the gateways."""
    billing = Billing()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            billing.effects[self.rfile.read(int(self.headers["Content-Length"])).decode().strip('"')] += 1
            billing.responding.wait(60)
            self.send_response_only(201)
            self.send_header("Content-Length", "0")
            self.end_headers()

    network = installation.network
    address = (network.addresses[WORKSTATION], 8080)
    with network.call(lambda: TCPServer(address, Handler)) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            installation.start_gateways(GATEWAY_CONFIG)
            yield billing
        finally:
            server.shutdown()


class Agent:
    """`responses` has the response to each write of `working`, by key."""

    def __init__(self, installation: Installation) -> None:
        self._network = installation.network
        self._replicas = itertools.cycle(self._network.addresses[host] for host in GATEWAYS)
        self.token = installation.cli("run create agent", "default")["token"]
        self._client = httpx.Client(trust_env=False, timeout=60)
        self.responses: dict[str, httpx.Response] = {}
        self.holder = self._network.spawn(
            WORKSTATION,
            f"RINGFENCE_DIR=prod/default RINGFENCE_TOKEN={self.token} exec ringfence lease exec "
            "--scope orders/1 --ttl 20s --wait 30s -- sh -c 'echo $RINGFENCE_FENCE; exec sleep infinity'",
        )
        wait_until(
            "the lease is held", lambda: self.holder.stdout or self.is_frozen or not self.holder.running
        )
        assert self.holder.running, self.holder.stderr

    @property
    def is_frozen(self) -> bool:
        return not self.holder.stdout and "agents are frozen" in self.holder.stderr

    @property
    def fence(self) -> int:
        wait_until("the command has started", lambda: self.holder.stdout)
        return int(self.holder.stdout)

    def write(self, key: str) -> httpx.Response:
        """Like a load balancer, try the other replica if the connection fails, but never retry a response."""
        headers = {"Authorization": f"Bearer {self.token}", "Idempotency-Key": key, "Connection": "close"}

        def send() -> httpx.Response:
            url = f"http://{next(self._replicas)}:7300/billing/refunds"
            return self._client.post(url, headers=headers, json=key)

        with suppress(httpx.NetworkError, httpx.RemoteProtocolError):
            return self._network.call(send)
        return self._network.call(send)

    def _write_to_each_replica(self) -> None:
        for _ in GATEWAYS:
            key = str(uuid.uuid4())
            self.responses[key] = self.write(key)

    @contextmanager
    def working(self) -> Iterator[None]:
        """Write before, during and after the block."""
        done = threading.Event()

        def work() -> None:
            while not done.wait(0.1):
                self._write_to_each_replica()

        self._write_to_each_replica()
        with ThreadPoolExecutor(1) as thread:
            worker = thread.submit(work)
            try:
                yield
            finally:
                done.set()
            worker.result()
        self._write_to_each_replica()


@contextmanager
def undisturbed(installation: Installation, billing: Billing) -> Iterator[Agent]:
    """Assert that during the block, an agent keeps its lease and each of its writes succeeds once."""
    agent = Agent(installation)
    with agent.working():
        yield agent
    failures = [response.text for response in agent.responses.values() if response.status_code != 201]
    assert not failures, f"{len(failures)} of {len(agent.responses)} writes failed: {failures[:3]}"
    assert {billing.effects[key] for key in agent.responses} == {1}
    assert agent.holder.running, agent.holder.stderr
    # The lease may outlast the block without a renewal, so the release shows that the holder has contact.
    agent.holder.stop()
    leases = installation.cli("lease list --state held", "default")["items"]
    assert not leases, agent.holder.stderr
