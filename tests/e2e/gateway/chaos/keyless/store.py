"""The upstream, which has no keys and no versions, and its configuration in the gateway."""

import threading

from harness import reserve_port
from harness.gateway import Received, Reply

from .checker import COUNTER, Effect

TIMEOUT_MS = 2000
SETTLE_MS = 1500


def gateway_config(url: str, stale_check: bool = True, settle_ms: int = SETTLE_MS) -> str:
    return f"""
        listen = "127.0.0.1:{reserve_port()}"

        [upstreams.api]
        mode = "transparent"
        url = "{url}"
        timeout_ms = {TIMEOUT_MS}
        settle_ms = {settle_ms}

        [[upstreams.api.routes]]
        method = "POST"
        path = "/tickets"
        resource = "api/tickets"
        action = "create"
        creates = true

        [[upstreams.api.routes]]
        method = "POST"
        path = "/journal"
        resource = "api/journal"
        action = "append"

        [[upstreams.api.routes]]
        method = "GET"
        path = "/counter"
        resource = "api/counter"

        [[upstreams.api.routes]]
        method = "PUT"
        path = "/counter"
        resource = "api/counter"
        action = "replace"
        repeatable = true
        stale_check = {str(stale_check).lower()}
    """


def resource_of(request: Received) -> str:
    return request.path.partition("?")[0].rpartition("/")[2]


class Store:
    """Applies every write that it receives."""

    def __init__(self) -> None:
        self.history: list[Effect] = []
        self.counter = 0
        self._lock = threading.Lock()

    def respond(self, request: Received) -> Reply:
        with self._lock:
            if request.method == "GET":
                return Reply(200, self.counter)
            operation, fence = (request.headers.get(f"ringfence-{name}") for name in ("operation", "fence"))
            effect = Effect(
                resource_of(request), **request.json(), operation=operation, fence=int(fence or 0)
            )
            self.history.append(effect)
            if effect.resource == COUNTER:
                self.counter = effect.value
            return Reply(201, request.json())
