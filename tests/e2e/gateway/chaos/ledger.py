"""The upstream: it appends every write to its history, whatever the fence."""

import threading
from collections import Counter

from harness.gateway import Received, Reply

from .checker import Effect

RESOURCES = ("ledger/plain", "ledger/keyed", "ledger/lookup", "ledger/versioned", "ledger/ssh")
PLAIN, KEYED, LOOKUP, VERSIONED, SSH = RESOURCES


class Ledger:
    def __init__(self) -> None:
        self.history: list[Effect] = []
        self.events: Counter[str] = Counter()
        self.version = 1
        # Tests change these to inject a bug.
        self.honors_keys = self.checks_versions = self.looks_up = True
        self._keys: set[str] = set()
        self._markers: set[str] = set()
        self._aborted: set[str] = set()
        self._lock = threading.Lock()

    def respond(self, request: Received) -> Reply:
        with self._lock:
            return self._read(request) if request.method == "GET" else self._write(request)

    def find_or_abort(self, operation: str) -> bool:
        """Return whether an operation took effect. If not, it never will, as a correct `resolve` requires."""
        with self._lock:
            found = any(effect.operation == operation for effect in self.history)
            if not found:
                self._aborted.add(operation)
            return found

    def _read(self, request: Received) -> Reply:
        if request.path == f"/{VERSIONED}":
            return Reply(200, {}, {"ETag": f'"{self.version}"'})
        marker = request.path.removeprefix(f"/{LOOKUP}?marker=")
        if marker in self._markers or not self.looks_up:
            return Reply(200, {"marker": marker})
        self.events["lookup found nothing"] += 1
        return Reply(404, {})

    def _write(self, request: Received) -> Reply:
        headers, body, resource = request.headers, request.json(), request.path[1:]
        effect = Effect(
            resource, body["key"], headers["ringfence-operation"], int(headers["ringfence-fence"])
        )
        if effect.operation in self._aborted:
            return Reply(410, {})
        if resource == VERSIONED and self.checks_versions and headers["if-match"] != f'"{self.version}"':
            return Reply(412, {})
        if headers.get("idempotency-key") in self._keys:
            self.events["deduplicated"] += 1
            return Reply(201, body)
        self.history.append(effect)
        if resource == KEYED and self.honors_keys:
            self._keys.add(headers["idempotency-key"])
        elif resource == LOOKUP:
            self._markers.add(body["marker"])
        elif resource == VERSIONED:
            self.version += 1
        elif resource == SSH:
            self.events["SSH command"] += 1
        return Reply(201, body)
