"""Two replicas in transparent mode under load. No operator resolves anything."""

import socket
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing

from approvals.rules.tenant import Tenant
from harness import wait_until
from harness.gateway import Gateway, MockUpstream

from ..faults import Faults
from ..network import Unfinished
from .checker import RESOURCES, violations
from .network import KeylessNetwork
from .store import SETTLE_MS, Store, gateway_config
from .workload import Workload


class Scenario(Faults):
    resources = RESOURCES
    network: KeylessNetwork
    workload: Workload

    def __init__(
        self,
        tenant: Tenant,
        upstream: MockUpstream,
        make_gateway: Callable[..., Gateway],
        cleanup: ExitStack,
        stale_check: bool = True,
        settle_ms: int = SETTLE_MS,
        is_soak: bool = False,
        etag: str = "",
    ) -> None:
        self.tenant, self.store = tenant, Store()
        self.network = KeylessNetwork(cleanup, self.store)
        upstream.default = self.store.respond

        def start_replica(index: int) -> Gateway:
            config = gateway_config(self.network.proxy(index, upstream.url).url, stale_check, settle_ms, etag)
            nodes = ",".join(self.network.proxy(index, url).url for url in tenant.cluster.urls)
            return make_gateway(config, env={"RINGFENCE_URL": nodes})

        self.replicas = [start_replica(index) for index in range(2)]
        urls = [each.url for each in self.replicas]
        self.workload = cleanup.enter_context(closing(Workload(tenant, urls, is_soak)))

    @property
    def events(self) -> Counter[str]:
        # Other threads add keys, and only a copy is atomic.
        return self.workload.events.copy() + self.network.events.copy() + self.store.events.copy()

    def disconnect(self, point: str, resource: str) -> None:
        """Make the client leave and retry while its first request is still in progress."""
        with self.held(point, resource):
            if write := self.network.held_write():
                steps = self.network.steps[write]
                # The client can still read a response that the gateway wrote before it noticed.
                self.workload.disconnect(write, socket.SHUT_WR)
                self._run_until(
                    "the retry reaches the cluster",
                    lambda: self.network.steps[write] > steps or write in self.workload.outcomes,
                )

    def write_from_outside(self, point: str, resource: str) -> None:
        with self.held(point, resource):
            self.store.write_from_outside()

    def write_from_outside_and_drop(self, point: str, resource: str) -> None:
        with self.held(point, resource, drops=True):
            self.store.write_from_outside()

    def stall_response(self, applied: str, resource: str) -> None:
        self._leave_unfinished(applied, resource, stalls=True)

    def cut_response(self, applied: str, resource: str) -> None:
        self._leave_unfinished(applied, resource, stalls=False)

    def await_write(self, resource: str) -> None:
        self.workload.focus, now = resource, time.monotonic()
        self._run_until(f"{resource} is written again", lambda: self.workload.written[resource] > now)

    def finish(self) -> dict[str, object]:
        """Let every write finish, and return an example of each kind of violation."""
        self.workload.draining.set()
        wait_until("all writes have finished", self.workload.finished)
        for replica in self.replicas:
            assert replica.process.stop() == 0, replica.log
        states = {
            each["id"]: each["state"] for each in self.tenant.auditor.items("/v1/operations", limit=200)
        }
        return dict(violations(self.store.history, self.workload.outcomes, states))

    def _leave_unfinished(self, applied: str, resource: str, stalls: bool) -> None:
        """A late write is applied once the replica has given up, but before it has settled."""
        self.workload.focus = resource
        unfinished = self.network.unfinished = Unfinished(resource, stalls, applied == "first")
        try:
            self._run_until(f"{resource} is sent a write", lambda: unfinished.apply is not None)
            assert unfinished.apply
            self._run_until("the replica gives up", lambda: unfinished.attempt in self.network.reported)
            if applied == "later":
                # If the cluster let other writes pass before this one has settled, they would land now.
                time.sleep(SETTLE_MS / 1000 / 2)
                unfinished.apply()
        finally:
            unfinished.released.set()
        self.await_write(resource)

    def _await_free_client(self, resource: str) -> None:
        """Clients have no timeout, and only that of a held write is disconnected. All others could hang."""
        if self.network.held_write() is None:
            self.await_write(resource)

    def _await_successor(self, resource: str) -> None:
        """The replica is dead or paused. Its client retries at the other one, where writes must go on."""
        write = self.network.held_write()
        if write and all(replica.process.running for replica in self.replicas):
            self.workload.disconnect(write, socket.SHUT_RDWR)
        self._run_until("the retry ends", lambda: write is None or write in self.workload.outcomes)
        self.await_write(resource)

    def _run_until(self, description: str, condition: Callable[[], bool]) -> None:
        wait_until(description, lambda: self.workload.finished() or condition())
