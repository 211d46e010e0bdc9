"""Two replicas under load, the faults, and the operator who resolves unknown writes."""

import os
import signal
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager

from approvals.tenant import Tenant
from harness import reserve_port, wait_until
from harness.gateway import Gateway, MockUpstream, Received, Reply

from .checker import violations
from .ledger import KEYED, PLAIN, Ledger
from .network import Breakpoint, Network
from .workload import Workload

CONFIG = """
listen = "127.0.0.1:{port}"
limits.wait_ms = 200

[upstreams.api]
url = "{url}"

[[upstreams.api.routes]]
method = "POST"
path = "/ledger/plain"
resource = "ledger/plain"
action = "append"

[[upstreams.api.routes]]
method = "POST"
path = "/ledger/keyed"
resource = "ledger/keyed"
action = "append"
idempotency = {{ header = "Idempotency-Key", retention_ms = 3600000 }}
"""


class Scenario:
    def __init__(
        self, tenant: Tenant, upstream: MockUpstream, make_gateway: Callable[..., Gateway], cleanup: ExitStack
    ) -> None:
        self.tenant, self.ledger, self.network = tenant, Ledger(), Network(cleanup)
        self.took_effect: Callable[[str], bool] = self.ledger.find_or_abort
        self.events: Counter[str] = Counter()
        self.replicas = [
            make_gateway(
                CONFIG.format(port=reserve_port(), url=self.network.proxy(index, upstream.url)),
                env={
                    "RINGFENCE_URL": ",".join(self.network.proxy(index, url) for url in tenant.cluster.urls)
                },
            )
            for index in range(2)
        ]
        upstream.default = self.ledger.respond
        self.workload = cleanup.enter_context(closing(Workload(tenant, [each.url for each in self.replicas])))
        upstream.default = self._count_late_writes

    def kill(self, point: str, resource: str) -> None:
        with self.held(point, resource) as replica, self._without(replica):
            replica.kill()
            self._await_successor(resource)
            replica.start()

    def pause(self, point: str, resource: str) -> None:
        with self.held(point, resource) as replica, self._without(replica):
            os.kill(replica.process.pid, signal.SIGSTOP)
            self._await_successor(resource)
            os.kill(replica.process.pid, signal.SIGCONT)

    def drop(self, point: str, resource: str) -> None:
        with self.held(point, resource, drops=True):
            pass

    def change_leader(self, point: str, resource: str) -> None:
        """Transfer leadership for one resource, and crash the leader for the other."""
        cluster = self.tenant.cluster
        with self.held(point, resource):
            old = cluster.leader()
            if resource == KEYED:
                transfer = ("cluster", "leader", next(node.id for node in cluster.nodes if node is not old))
                wait_until("leadership moves", lambda: cluster.cli(*transfer, check=False).returncode == 0)
            else:
                old.kill()
        if not old.running:
            old.start().wait_ready()

    @contextmanager
    def held(self, point: str, resource: str, drops: bool = False) -> Iterator[Gateway]:
        """Hold one message during the block, then wait until the resource is writable again."""
        stop = self.network.breakpoint = Breakpoint(point, resource, drops)
        try:
            self._resolve_until(f"{resource} is at `{point}`", lambda: stop.replica is not None)
            assert stop.replica is not None
            yield self.replicas[stop.replica]
        finally:
            stop.released.set()
        self.await_write(resource)

    def await_write(self, resource: str) -> None:
        fence = self.workload.granted[resource]
        self._resolve_until(f"{resource} is written again", lambda: self.workload.written[resource] > fence)

    def finish(self) -> dict[str, object]:
        """Let every write finish, and return an example of each kind of violation."""
        self.workload.draining = True
        self._resolve_until("all writes have finished", self.workload.finished)
        for replica in self.replicas:
            assert replica.process.stop() == 0, replica.log
        self.events += self.workload.events + Counter(deduplicated=self.ledger.deduplicated)
        return dict(violations(self.ledger.history, self.workload.acknowledged))

    @contextmanager
    def _without(self, replica: Gateway) -> Iterator[None]:
        self.workload.urls = [each.url for each in self.replicas if each is not replica]
        yield
        self.workload.urls = [each.url for each in self.replicas]

    def _await_successor(self, resource: str) -> None:
        load, fence = self.workload, self.workload.granted[resource]
        wait_until(
            "the next holder tries to write", lambda: load.finished() or load.answered[resource] > fence
        )

    def _count_late_writes(self, request: Received) -> Reply:
        self.events["late"] += (
            int(request.headers["ringfence-fence"]) < self.workload.granted[request.path[1:]]
        )
        return self.ledger.respond(request)

    def _resolve_until(self, description: str, condition: Callable[[], bool]) -> None:
        """Resolve writes to the plain route while waiting. Those to the keyed route must settle unaided."""
        approver = self.tenant.approver
        sightings: Counter[str] = Counter()

        def poll() -> bool:
            if self.workload.finished() or condition():
                return True
            for operation in approver.call("GET", "/v1/operations?state=unknown")["items"]:
                # The delay gives a late write, or a wrong resend, time to reach the upstream.
                sightings[operation["id"]] += 1
                if operation["resource"] == PLAIN and sightings[operation["id"]] > 3:
                    state = "succeeded" if self.took_effect(operation["id"]) else "failed"
                    body = {"state": state, "evidence": "the ledger"}
                    resolved = approver.send("POST", f"/v1/operations/{operation['id']}/resolve", body)
                    self.events[f"resolved {state}"] += resolved.is_success
            return False

        wait_until(description, poll)
