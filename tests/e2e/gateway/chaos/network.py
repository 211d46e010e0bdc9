"""HTTP proxies on a replica's connections, which can hold or drop one chosen message."""

import threading
from contextlib import ExitStack, closing
from dataclasses import dataclass, field

import httpx

from harness.api import HTTP
from harness.gateway import DROP, MockUpstream, Received, Reply

POINTS = [f"{when} {step}" for step in ("claim", "start", "send", "report") for when in ("before", "after")]
HOP_HEADERS = {"connection", "content-length", "host", "transfer-encoding"}


@dataclass
class Breakpoint:
    """Holds the next message for a resource at one point. `replica` is set when it is reached."""

    point: str
    resource: str
    drops: bool
    replica: int | None = None
    released: threading.Event = field(default_factory=threading.Event)


def end_to_end(headers: httpx.Headers) -> dict[str, str]:
    return {name: value for name, value in headers.items() if name not in HOP_HEADERS}


class Network:
    def __init__(self, cleanup: ExitStack) -> None:
        self.breakpoint: Breakpoint | None = None
        self.resends = False
        self._cleanup = cleanup
        self._resources: dict[str, str] = {}
        self._lock = threading.Lock()

    def proxy(self, replica: int, url: str) -> str:
        """Return the URL through which a replica reaches a node or the upstream."""
        server = self._cleanup.enter_context(closing(MockUpstream()))
        server.default = lambda request: self._forward(replica, url, request)
        return server.url

    def _forward(self, replica: int, url: str, request: Received) -> Reply:
        if len(request.body) < int(request.headers.get("content-length", 0)):
            return DROP
        step, resource = self._classify(request)
        if not self._passes(replica, f"before {step}", resource):
            return DROP
        try:
            headers = end_to_end(request.headers)
            response = HTTP.request(request.method, url + request.path, headers=headers, content=request.body)
        except httpx.TransportError:
            return DROP
        if response.is_success:
            if step == "claim":
                self._resources[response.json()["operation"]["id"]] = resource
            if not self._passes(replica, f"after {step}", resource):
                return self._forward(replica, url, request) if self.resends else DROP
        return Reply(response.status_code, response.content, end_to_end(response.headers))

    def _classify(self, request: Received) -> tuple[str, str]:
        """Return the step and the resource."""
        match request.path:
            case "/v1/gateway/claim":
                return "claim", request.json()["request"]["resource"]
            case "/v1/gateway/start":
                return "start", self._resources[request.json()["request"]["operation"]]
            case "/v1/gateway/report":
                return "report", request.json()["resource"]
        return "send", request.path[1:]

    def _passes(self, replica: int, point: str, resource: str) -> bool:
        with self._lock:
            stop = self.breakpoint
            if stop is None or (stop.point, stop.resource) != (point, resource):
                return True
            self.breakpoint, stop.replica = None, replica
        stop.released.wait()
        return not stop.drops
