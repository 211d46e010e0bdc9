"""The local state of a lease, which its holder and the renewal threads share."""

import asyncio
import math
import threading
from collections.abc import Callable
from contextlib import suppress

from .._common.io import running_loop
from .._common.time import now
from .._common.types import Json
from .limits import Limits

# The share of the remaining time that is reserved for clock drift.
MARGIN = 0.05
MIN_MARGIN_S = 0.05
MIN_INTERVAL_S = 0.05


def usable_until(lease: Json, sent: float) -> float:
    """Return the local deadline. It counts from the send, because the response may have been delayed."""
    left_s = float(lease["expires_in_ms"]) / 1000
    return sent + left_s - max(left_s * MARGIN, MIN_MARGIN_S)


class Hold:
    def __init__(self, reports_progress: bool, has_grant: bool) -> None:
        self.id = self.grant = ""
        self.has_grant = has_grant
        self.frozen: str | None = None
        """The reason for a freeze, as the latest response states it beside any grant."""
        self.progress = 0 if reports_progress else None
        self.deadline = self.renew_at = self.interval_s = math.inf
        self.listeners: set[Callable[[], None]] = set()
        self.sent = -math.inf
        self.limits: Limits | None = None
        self._reason: str | None = None
        self._lost: LostEvent | None = None
        self._lock = threading.RLock()

    @property
    def lost(self) -> "LostEvent":
        """Few holders use the event, so it is created on demand."""
        with self._lock:
            if self._lost is None:
                self._lost = LostEvent(self)
            return self._lost

    @property
    def reason(self) -> str | None:
        """The cause of the loss. Reads the clock, because no timer has fired right after a pause."""
        if now() >= self.deadline:
            self.end("expired")
        return self._reason

    def extend(self, lease: Json, sent: float) -> None:
        with self._lock:
            if self.reason or sent < self.sent:
                return
            self.sent, self.deadline = sent, usable_until(lease, sent)
            self.grant = lease["grant"] if self.has_grant else ""
            self.frozen = lease.get("frozen")
            self.interval_s = max(lease["expires_in_ms"] / 3000, MIN_INTERVAL_S)
            self.renew_at = sent + self.interval_s

    def renewed(self, result: Json, sent: float, progress: int | None) -> None:
        with self._lock:
            self.extend(result, sent)
            if self.limits and self.sent == sent:
                self.limits.note_renewal(result["expires_in_ms"], sent, progress)

    def end(self, reason: str) -> None:
        with self._lock:
            if self._reason:
                return
            self._reason = reason
        if self._lost is not None:
            self._lost.set()
        for listener in self.listeners.copy():
            listener()

    def abandon(self) -> bool:
        """End the lease without taking a lock, as a signal handler must. Return whether it had time left."""
        self._reason = self._reason or "exiting"
        return now() < self.deadline

    def after_fork(self) -> None:
        # Threads of the parent may have held the locks.
        self._lock, self._reason = threading.RLock(), "forked"
        if self._lost is not None:
            super(LostEvent, self._lost).__init__()
            self._lost.set()


class LostEvent(threading.Event):
    def __init__(self, hold: Hold) -> None:
        super().__init__()
        self._hold = hold

    def is_set(self) -> bool:
        return self._hold.reason is not None

    __bool__ = is_set

    def wait(self, timeout: float | None = None) -> bool:
        return self.is_set() or super().wait(timeout) or self.is_set()


class AsyncLostEvent:
    """The reading half of an `asyncio.Event`. It is accurate even while the event loop is blocked."""

    def __init__(self, hold: Hold) -> None:
        self._hold = hold

    def is_set(self) -> bool:
        """Return whether the lease is lost or released."""
        return self._hold.reason is not None

    __bool__ = is_set

    async def wait(self) -> bool:
        """Wait until the lease is lost or released."""
        loop, event = running_loop(), asyncio.Event()

        def wake() -> None:
            with suppress(RuntimeError):  # The loop has closed.
                loop.call_soon_threadsafe(event.set)

        self._hold.listeners.add(wake)
        try:
            return self.is_set() or await event.wait()
        finally:
            self._hold.listeners.discard(wake)
