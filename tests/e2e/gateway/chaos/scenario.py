"""Two replicas under load, the faults, and the operator who resolves unknown writes."""

import shutil
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from approvals.rules.tenant import Tenant
from gateway.real.sshd import Sshd
from harness import Proxy, wait_until
from harness.gateway import Gateway, MockUpstream, Received, Reply

from .checker import violations
from .faults import Faults
from .gateway_config import gateway_config
from .ledger import KEYED, LOOKUP, RESOURCES, SSH, VERSIONED, Ledger
from .network import Network, Unfinished
from .workload import Workload


class Scenario(Faults):
    resources = RESOURCES
    workload: Workload

    def __init__(
        self,
        tenant: Tenant,
        upstream: MockUpstream,
        sshd: Sshd,
        make_gateway: Callable[..., Gateway],
        cleanup: ExitStack,
        is_soak: bool = False,
    ) -> None:
        self.tenant, self.ledger, self.network = tenant, Ledger(), Network(cleanup)
        self.took_effect: Callable[[str], bool] = self.ledger.find_or_abort
        self._events: Counter[str] = Counter()
        shutil.copyfile(Path(__file__).with_name("append.sh"), sshd.home / "append.sh")
        (sshd.home / "append.sh").chmod(0o644)
        self._ssh_link = cleanup.enter_context(closing(Proxy(sshd.port)))
        command_port = self.network.command_proxy(upstream.url).port

        def start_replica(index: int) -> Gateway:
            ledger = self.network.proxy(index, upstream.url).url
            config = gateway_config(ledger, self._ssh_link.address, sshd.host_keys[0].public, command_port)
            nodes = ",".join(self.network.proxy(index, url).url for url in tenant.cluster.urls)
            return make_gateway(config, {"host.key": sshd.client_key.private}, env={"RINGFENCE_URL": nodes})

        self.replicas = [start_replica(index) for index in range(2)]
        upstream.default = self.ledger.respond
        urls = [each.url for each in self.replicas]
        self.workload = cleanup.enter_context(closing(Workload(tenant, urls, is_soak)))
        upstream.default = self._count_late_writes

    @property
    def events(self) -> Counter[str]:
        # Other threads add keys, and only a copy is atomic.
        parts = (self._events, self.workload.events, self.ledger.events, self.network.events)
        return sum((part.copy() for part in parts), Counter())

    def drop(self, point: str, resource: str) -> None:
        with self.held(point, resource, drops=True):
            if resource == SSH and point.endswith(" send"):
                self._ssh_link.cut()
                self._ssh_link.heal()

    def stall_response(self, applied: str, resource: str) -> None:
        self._leave_unfinished(applied, resource, stalls=True)

    def cut_response(self, applied: str, resource: str) -> None:
        self._leave_unfinished(applied, resource, stalls=False)

    def await_write(self, resource: str) -> None:
        self.workload.focus = resource
        fence = self.workload.granted[resource]
        self._run_until(f"{resource} is written again", lambda: self.workload.written[resource] > fence)

    def finish(self) -> dict[str, object]:
        """Let every write finish, and return an example of each kind of violation."""
        self.workload.draining = True
        self._run_until("all writes have finished", self.workload.finished)
        for replica in self.replicas:
            assert replica.process.stop() == 0, replica.log
        return dict(violations(self.ledger.history, self.workload.acknowledged, dict(self._states())))

    def _states(self) -> Iterator[tuple[str, str]]:
        path, query = "/v1/operations?limit=200", ""
        while True:
            page = self.tenant.auditor.call("GET", path + query)
            yield from ((operation["id"], operation["state"]) for operation in page["items"])
            if not page.get("next_cursor"):
                return
            query = f"&cursor={page['next_cursor']}"

    def _leave_unfinished(self, applied: str, resource: str, stalls: bool) -> None:
        """A late write is applied once the replica has given up and the next holder has tried to write."""
        self.workload.focus = resource
        unfinished = self.network.unfinished = Unfinished(resource, stalls, applied == "first")
        try:
            self._run_until(f"{resource} is sent a write", lambda: unfinished.apply is not None)
            assert unfinished.apply
            wait_until("the replica gives up", lambda: unfinished.attempt in self.network.reported)
            self._await_successor(resource)
            if applied == "later":
                unfinished.apply()
        finally:
            unfinished.released.set()
        if resource != SSH:
            self._events[f"unfinished response {'stalled' if stalls else 'cut'}"] += 1
            self._events["unfinished write applied later"] += applied == "later"
        self.await_write(resource)

    def _await_successor(self, resource: str) -> None:
        load, fence = self.workload, self.workload.granted[resource]
        wait_until(
            "the next holder tries to write", lambda: load.finished() or load.answered[resource] > fence
        )

    def _count_late_writes(self, request: Received) -> Reply:
        if fence := request.headers.get("ringfence-fence"):
            self._events["late"] += int(fence) < self.workload.granted[request.path[1:]]
        return self.ledger.respond(request)

    def _run_until(self, description: str, condition: Callable[[], bool]) -> None:
        sightings: Counter[str] = Counter()

        def poll() -> bool:
            if self.workload.finished() or condition():
                return True
            for operation in self.tenant.approver.call("GET", "/v1/operations?state=unknown")["items"]:
                # The delay gives a late write, or a wrong resend, time to reach the upstream.
                sightings[operation["id"]] += 1
                if sightings[operation["id"]] > 3 and self._needs_operator(operation):
                    self._resolve(operation)
            return False

        wait_until(description, poll)

    def _needs_operator(self, operation: Any) -> bool:
        """A write that a resend or a lookup can settle must settle unaided."""
        if operation["resource"] == LOOKUP:
            return self.ledger.looks_up and not self.ledger.find_or_abort(operation["id"])
        if operation["resource"] == VERSIONED:
            return self.ledger.checks_versions and int(operation["expected_version"]) != self.ledger.version
        return bool(operation["resource"] != KEYED)

    def _resolve(self, operation: Any) -> None:
        state = "succeeded" if self.took_effect(operation["id"]) else "failed"
        body = {"state": state, "evidence": "the ledger"}
        if self.tenant.approver.send("POST", f"/v1/operations/{operation['id']}/resolve", body).is_success:
            self._events[f"resolved {state}"] += 1
            self._events["SSH command resolved"] += operation["resource"] == SSH
