"""HTTP proxies on a replica's connections, which can hold, drop or leave unfinished one chosen message."""

import json
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass, field, replace

import httpx

from harness.api import HTTP
from harness.gateway import DROP, MockUpstream, Received, Reply

from .ledger import KEYED, LOOKUP, RESOURCES, VERSIONED

STEPS: dict[str, tuple[str, ...]] = dict.fromkeys(("claim", "start", "send", "report"), RESOURCES)
STEPS |= {"resend": (KEYED, VERSIONED), "lookup": (LOOKUP,)}
# Each point, with each resource whose writes can reach it.
POINTS = [
    (f"{when} {step}", resource)
    for step, resources in STEPS.items()
    for resource in resources
    for when in ("before", "after")
]
# A replica reaches a recovery step only after a loss at this point.
LOSS_BEFORE = {"resend": "before send", "lookup": "after send"}
BEGIN = "/v1/gateway/begin"
HOP_HEADERS = {"connection", "content-length", "host", "transfer-encoding"}


@dataclass
class Breakpoint:
    """Holds the next message for a resource at one point. `replica` is set when it is reached."""

    point: str
    resource: str
    drops: bool
    replica: int | None = None
    released: threading.Event = field(default_factory=threading.Event)


@dataclass
class Unfinished:
    """Responds to the next write of a resource with 201 and one chunk, then stalls or cuts the connection.

    When it is reached, `attempt` is set, and `apply` delivers the write.
    """

    resource: str
    stalls: bool
    applies_first: bool
    attempt: int | None = None
    apply: Callable[[], object] | None = None
    released: threading.Event = field(default_factory=threading.Event)

    def chunks(self) -> Iterator[bytes]:
        yield b'{"key":'
        if self.stalls:
            self.released.wait()


def end_to_end(headers: httpx.Headers) -> dict[str, str]:
    return {name: value for name, value in headers.items() if name not in HOP_HEADERS}


def claim_of(begin: Received) -> Received:
    """Leave out the start of a write, so that the replica starts it in a second step."""
    message = begin.json()
    body = json.dumps(message | {"request": message["request"]["claim"]}).encode()
    headers = httpx.Headers({**begin.headers, "content-length": str(len(body))})
    return replace(begin, path="/v1/gateway/claim", headers=headers, body=body)


class Network:
    def __init__(self, cleanup: ExitStack) -> None:
        self.breakpoint: Breakpoint | None = None
        # The latest message that reached a breakpoint.
        self.held: Received | None = None
        self.unfinished: Unfinished | None = None
        # The attempts for which a replica has reported an outcome.
        self.reported: set[int | None] = set()
        self.events: Counter[str] = Counter()
        # Tests set these to inject a bug.
        self.resends = self.finishes_responses = False
        self._cleanup = cleanup
        self._resources: dict[str, str] = {}
        self._attempts: dict[str, int] = {}
        self._starters: dict[str, int] = {}
        self._sent: set[str] = set()
        self._lock = threading.Lock()

    def proxy(self, replica: int, url: str) -> MockUpstream:
        """Return the server through which a replica reaches a node or the upstream."""
        server = self._cleanup.enter_context(closing(MockUpstream()))
        server.default = lambda request: self._forward(replica, url, request)
        return server

    def command_proxy(self, url: str) -> MockUpstream:
        """Return the server through which SSH commands reach the upstream, whichever replica started them."""
        server = self._cleanup.enter_context(closing(MockUpstream()))
        server.default = lambda request: self._forward(
            self._starters[request.headers["ringfence-operation"]], url, request
        )
        return server

    def _forward(self, replica: int, url: str, request: Received) -> Reply:
        if len(request.body) < int(request.headers.get("content-length", 0)):
            return DROP
        if request.path == BEGIN and (stop := self.breakpoint) and stop.point.endswith(" claim"):
            request = claim_of(request)
        attempt = self._attempts.get(request.headers.get("ringfence-operation", ""))
        step, resource = self._classify(request)
        if step == "send" and (reply := self._leave_unfinished(url, request, resource, attempt)):
            return reply
        if not self._passes(replica, f"before {step}", resource, request):
            return DROP
        response = self._deliver(url, request, attempt)
        if response is None:
            return DROP
        self._observe(replica, step, resource, request, response)
        has_effect = response.is_success and (request.path != BEGIN or response.json()["fence"])
        if has_effect and not self._passes(replica, f"after {step}", resource, request):
            return self._forward(replica, url, request) if self.resends else DROP
        return Reply(response.status_code, response.content, end_to_end(response.headers))

    def _deliver(self, url: str, request: Received, attempt: int | None) -> httpx.Response | None:
        """Return None if the connection fails. `attempt` is set for a write to the upstream."""
        headers = end_to_end(request.headers)
        try:
            return HTTP.request(request.method, url + request.path, headers=headers, content=request.body)
        except httpx.TransportError:
            return None

    def _classify(self, request: Received) -> tuple[str, str]:
        """Return the step and the resource."""
        match request.path:
            case "/v1/gateway/claim":
                return "claim", request.json()["request"]["resource"]
            case "/v1/gateway/begin":
                return "start", request.json()["request"]["claim"]["resource"]
            case "/v1/gateway/start":
                return "start", self._resources[request.json()["request"]["operation"]]
            case "/v1/gateway/report":
                return "report", request.json()["resource"]
        if request.path.startswith(f"/{LOOKUP}?"):
            return "lookup", LOOKUP
        if not (operation := request.headers.get("ringfence-operation")):
            return "other", ""
        step = "resend" if operation in self._sent else "send"
        self._sent.add(operation)
        return step, request.path[1:]

    def _observe(
        self, replica: int, step: str, resource: str, request: Received, response: httpx.Response
    ) -> None:
        if (step, resource) == ("resend", VERSIONED):
            self.events[f"version resend {'accepted' if response.is_success else 'rejected'}"] += 1
        elif step == "claim" and response.is_success:
            self._resources[response.json()["operation"]["id"]] = resource
        elif request.path == BEGIN and response.is_success:
            operation = response.json()["operation"]["id"]
            self._resources[operation] = resource
            if response.json()["fence"]:
                self.events["claimed and started at once"] += 1
                self._attempts[operation] = request.json()["request"]["attempt"]
                self._starters[operation] = replica
        elif step == "start" and response.is_success:
            start = request.json()["request"]
            self._attempts[start["operation"]] = start["attempt"]
            self._starters[start["operation"]] = replica
        elif step == "report" and response.is_success:
            attempt = request.json().get("attempt")
            self.reported.add(attempt)
            self.events["lookup settled a write"] += attempt is None

    def _leave_unfinished(
        self, url: str, request: Received, resource: str, attempt: int | None
    ) -> Reply | None:
        with self._lock:
            unfinished = self.unfinished
            if unfinished is None or unfinished.resource != resource:
                return None
            self.unfinished = None
        if unfinished.applies_first:
            self._deliver(url, request, attempt)
        unfinished.attempt = attempt
        unfinished.apply = lambda: self._deliver(url, request, attempt)
        return Reply(201, chunks=unfinished.chunks(), truncated=not self.finishes_responses)

    def _passes(self, replica: int, point: str, resource: str, request: Received) -> bool:
        with self._lock:
            stop = self.breakpoint
            if stop is None or stop.resource != resource:
                return True
            if stop.point != point:
                return point != LOSS_BEFORE.get(stop.point.split()[1])
            self.held = request
            self.breakpoint, stop.replica = None, replica
        stop.released.wait()
        return not stop.drops
