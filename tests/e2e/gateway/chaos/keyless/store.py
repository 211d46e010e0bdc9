"""The upstream, which has no keys, and its configuration in the gateway."""

import random
import threading
from collections import Counter

from harness import reserve_port
from harness.gateway import Received, Reply

from .checker import COUNTER, OUTSIDER, Effect

TIMEOUT_MS = 2000
SETTLE_MS = 1500


def gateway_config(url: str, stale_check: bool = True, settle_ms: int = SETTLE_MS, etag: str = "") -> str:
    etag_setting = f'etag = "{etag}"' if etag else ""
    return f"""
        listen = "127.0.0.1:{reserve_port()}"

        [upstreams.api]
        mode = "transparent"
        url = "{url}"
        timeout_ms = {TIMEOUT_MS}
        settle_ms = {settle_ms}
        unseen_changes = "reject"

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
        {etag_setting}
    """


def resource_of(request: Received) -> str:
    return request.path.partition("?")[0].rpartition("/")[2]


class Store:
    """Applies every write that it receives, unless its `If-Match` differs from the counter's ETag."""

    def __init__(self) -> None:
        self.history: list[Effect] = []
        self.counter = 0
        self.events: Counter[str] = Counter()
        # The chance that an outside write follows a request. A timer would starve agents on a busy machine.
        self.outside_chance = 0.0
        self._version = 1
        self._lock = threading.RLock()

    def respond(self, request: Received) -> Reply:
        with self._lock:
            is_read = request.method in ("GET", "HEAD")
            reply = Reply(200, self.counter, {"ETag": self._etag}) if is_read else self._write(request)
            if resource_of(request) == COUNTER and random.random() < self.outside_chance:
                self.write_from_outside()
            return reply

    def write_from_outside(self) -> None:
        """Increment the counter atomically, so that only a write through the gateway can lose an update."""
        with self._lock:
            self._apply(Effect(COUNTER, f"outside-{self._version}", OUTSIDER, self.counter + 1, None, 0))

    @property
    def _etag(self) -> str:
        return f'"{self._version}"'

    def _write(self, request: Received) -> Reply:
        if request.headers.get("if-match", self._etag) != self._etag:
            self.events["condition failed"] += 1
            return Reply(412, {})
        operation, fence = (request.headers.get(f"ringfence-{name}") for name in ("operation", "fence"))
        effect = Effect(resource_of(request), **request.json(), operation=operation, fence=int(fence or 0))
        self._apply(effect)
        return Reply(201, request.json(), {"ETag": self._etag} if effect.resource == COUNTER else {})

    def _apply(self, effect: Effect) -> None:
        self.history.append(effect)
        if effect.resource == COUNTER:
            self.counter = effect.value
            self._version += 1
