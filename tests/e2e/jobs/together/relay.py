"""A network link on which a test can delay or lose the requests for one product."""

import re
from collections.abc import Callable

from harness.api import HTTP
from harness.gateway import MockUpstream, Received, Reply

from .workers import TIMEOUT_S

Deliver = Callable[[], Reply]
# Receives a function that delivers the request, and returns the response for its sender.
Fault = Callable[[Deliver], Reply]
FRAMING = ("content-length", "transfer-encoding", "connection")


class Relay(MockUpstream):
    def __init__(self, destination: str) -> None:
        super().__init__()
        self._destination = destination
        self._faults: dict[tuple[str, str], tuple[Fault, bool]] = {}
        self.default = self._relay

    def at_next(self, method: str, product: int, fault: Fault, needs_version: bool = False) -> None:
        self._faults[method, str(product)] = fault, needs_version

    def _relay(self, request: Received) -> Reply:
        method = "LOOKUP" if "ringfence-lookup" in request.headers else request.method
        key = method, re.split(r"\D", request.path)[-1]
        fault, needs_version = self._faults.get(key, (None, False))
        has_condition = "if-match" in request.headers or "ringfence-read-position" in request.headers
        if not fault or (needs_version and not has_condition):
            return self._deliver(request)

        del self._faults[key]
        return fault(lambda: self._deliver(request))

    def _deliver(self, request: Received) -> Reply:
        headers = {name: value for name, value in request.headers.items() if name not in FRAMING}
        url = self._destination + request.path
        response = HTTP.request(request.method, url, headers=headers, content=request.body, timeout=TIMEOUT_S)
        kept = {name: value for name, value in response.headers.items() if name not in FRAMING}
        return Reply(response.status_code, response.content, kept)
