"""The proxies for the messages of transparent mode. They also keep the promise that `settle_ms` makes."""

import re
import time
from collections import Counter
from contextlib import ExitStack

import httpx

from harness.gateway import Received

from ..network import Network
from .checker import COUNTER, RESOURCES, TICKETS
from .store import SETTLE_MS, TIMEOUT_MS, Store, resource_of

STEPS: dict[str, tuple[str, ...]] = dict.fromkeys(("write", "send", "report"), RESOURCES)
STEPS |= {
    "resend": (COUNTER,),
    "read": (COUNTER,),
    "observations": (COUNTER,),
    "deliveries": (TICKETS, COUNTER),
}
POINTS = [
    (f"{when} {step}", resource)
    for step, resources in STEPS.items()
    for resource in resources
    for when in ("before", "after")
]
# Covers the time between the check of a deadline and the effect.
SETTLE_MARGIN_S = 0.2


class KeylessNetwork(Network):
    def __init__(self, cleanup: ExitStack, store: Store) -> None:
        super().__init__(cleanup)
        # The number of times that the cluster has responded to a step of each write.
        self.steps: Counter[str] = Counter()
        self._store = store
        self._writes: dict[str, str] = {}
        # For each attempt, a time that is not later than the one from which the cluster counts `settle_ms`.
        self._ends: dict[int, float] = {}

    def held_write(self) -> str | None:
        """Return the write of the message at the breakpoint, if it belongs to one."""
        return self._write_of(self.held) if self.held else None

    def _classify(self, request: Received) -> tuple[str, str]:
        if request.method == "HEAD":
            return "check", resource_of(request)
        if operation := request.headers.get("ringfence-operation"):
            step = "resend" if operation in self._sent else "send"
            self._sent.add(operation)
            self.events[f"{resource_of(request)} resent"] += step == "resend"
            return step, resource_of(request)
        match request.path.removeprefix("/v1/gateway/"):
            case "write":
                write = request.json()["request"]
                self._ends.setdefault(write["attempt"], time.monotonic() + TIMEOUT_MS / 1000)
                return "write", write["claim"]["resource"].removeprefix("api/")
            case "report":
                if attempt := request.json().get("attempt"):
                    self._ends[attempt] = min(self._ends[attempt], time.monotonic())
                return "report", request.json()["resource"].removeprefix("api/")
            case "read" | "observations" as step:
                return step, COUNTER
            case "deliveries":
                writes = request.json()["writes"]
                return "deliveries", self._resources[writes[0]["operation"]] if writes else COUNTER
        return "other", ""

    def _write_of(self, request: Received) -> str | None:
        if request.path == "/v1/gateway/report":
            return self._writes[request.json()["operation"]]
        match = re.search(r"\?write=(\w+)", request.path + request.body.decode())
        return match[1] if match and request.path != "/v1/gateway/read" else None

    def _observe(
        self, replica: int, step: str, resource: str, request: Received, response: httpx.Response
    ) -> None:
        if step == "write":
            write = self._write_of(request)
            assert write, request.body
            status = response.json() if response.is_success else {}
            if operation := status.get("operation"):
                self._resources[operation["id"]], self._writes[operation["id"]] = resource, write
            if operation and status.get("fence"):
                self._attempts[operation["id"]] = request.json()["request"]["attempt"]
            self.events["queued"] += bool(status.get("wait", {}).get("ticket"))
            self.steps[write] += 1
        elif step == "report" and response.is_success:
            self.reported.add(request.json().get("attempt"))

    def _deliver(self, url: str, request: Received, attempt: int | None) -> httpx.Response | None:
        """Apply a write only while it has not settled, as an upstream with a correct `settle_ms` does."""
        if attempt is None or request.method == "HEAD":
            return super()._deliver(url, request, attempt)
        late_s = time.monotonic() - self._ends[attempt]
        if late_s > SETTLE_MS / 1000 - SETTLE_MARGIN_S:
            self.events[f"{resource_of(request)} discarded"] += 1
            return None
        self.events[f"{resource_of(request)} applied late"] += late_s > 0
        reply = self._store.respond(request)
        return httpx.Response(reply.status or 0, json=reply.body, headers=reply.headers)
