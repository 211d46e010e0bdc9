"""The upstream: it appends every write to its history, whatever the fence."""

import threading

from harness.gateway import Received, Reply

from .checker import Effect

PLAIN, KEYED = RESOURCES = ("ledger/plain", "ledger/keyed")


class Ledger:
    def __init__(self) -> None:
        self.history: list[Effect] = []
        self.honors_keys = True
        self.deduplicated = 0
        self._keys: set[str] = set()
        self._aborted: set[str] = set()
        self._lock = threading.Lock()

    def respond(self, request: Received) -> Reply:
        headers, key = request.headers, request.json()["key"]
        effect = Effect(
            request.path[1:], key, headers["ringfence-operation"], int(headers["ringfence-fence"])
        )
        with self._lock:
            if effect.operation in self._aborted:
                return Reply(410)
            if headers.get("idempotency-key") in self._keys:
                self.deduplicated += 1
            else:
                self.history.append(effect)
            if self.honors_keys and effect.resource == KEYED:
                self._keys.add(headers["idempotency-key"])
        return Reply(201, {"key": key})

    def find_or_abort(self, operation: str) -> bool:
        """Return whether an operation took effect. If not, it never will, as a correct `resolve` requires."""
        with self._lock:
            found = any(effect.operation == operation for effect in self.history)
            if not found:
                self._aborted.add(operation)
            return found
