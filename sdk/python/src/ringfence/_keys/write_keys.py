"""Chooses the idempotency key of a write that has none.

An `auth=` cannot see whether its caller is retrying. A write therefore keeps its key until a response settles
it, and an equal request continues that write unless it is still in flight. After another write or under
another lease, an equal request can just as well be a new action, so the caller must choose its key. That also
holds for one with another shard or region, which may or may not lead to the same database.
"""

import threading
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Literal

from .._common import fork
from .._common.log import log
from .._transport.session import new_key
from ..errors import InvalidRequest
from .route import Parts

# Limits the memory of a long-lived holder that never retries.
MAX_UNSETTLED = 10_000

KeyState = Literal["free", "pending", "open"]
"""The retry keeps a key that is `pending`, whose write has had no effect, or `open`, whose write may have."""
Earlier = Literal["none", "unseen", "pending", "lost"]
"""An earlier send under a write's key. With `unseen`, only the caller's transport can have made one."""


@dataclass(frozen=True)
class Identity:
    method: str
    target: str
    """The path and the query."""
    content: str
    """A digest of the rest of the request."""
    operation: str
    """The key of the run-once function that sends it, if any."""
    tenant: Parts
    route: Parts
    """All routing headers, including those of the tenant."""


@dataclass(eq=False)
class Write:
    identity: Identity
    key: str
    id: object = field(default_factory=object)
    """Shared with its retries."""
    earlier: Earlier = "unseen"
    is_lost: Callable[[], bool] = lambda: False
    overwrites: tuple[object, ...] = ()
    """The IDs of lost writes whose effect this one replaces, so that sending them again is a new write."""
    context: str = ""
    """The lease under which it was sent, or its name in a resumed job."""
    later_writes: int = 0
    """The number of writes that were sent after its loss, and may have taken effect."""
    is_pending: bool = False

    @property
    def is_retry(self) -> bool:
        return self.earlier != "unseen"

    def retry(self, identity: Identity) -> "Write":
        earlier: Earlier = "pending" if self.is_pending else "lost"
        return Write(identity, self.key, self.id, earlier, context=self.context)


def _ambiguous(earlier: Write, identity: Identity) -> InvalidRequest:
    method, path = earlier.identity.method, earlier.identity.target.partition("?")[0]
    cause = "another write has followed it" if earlier.later_writes else "it had another lease or name"
    if earlier.identity.route != identity.route:
        cause = "it had other routing headers"
    error = InvalidRequest(
        f"{method} {path} was not sent, because an equal request may have taken effect and {cause}; set "
        f"Idempotency-Key to {earlier.key} to retry that request, or to a new value to write again",
        code="idempotency_key_missing",
    )
    error.key, error.in_doubt = earlier.key, True
    return error


class WriteKeys:
    """The unsettled writes of one run."""

    def __init__(self) -> None:
        self.after_fork()
        fork.register(self)

    def after_fork(self) -> None:
        self._lock = threading.RLock()
        self._unsettled: dict[object, Write] = {}

    def begin(self, identity: Identity, context: str) -> tuple[Write, bool]:
        """Return the write of a request, and whether that is the immediate retry of a lost one."""
        with self._lock:
            writes = self._unsettled.values()
            on_any_route = [it for it in writes if it.identity.target == identity.target and it.is_lost()]
            lost = [each for each in on_any_route if each.identity.route == identity.route]
            if earlier := next((each for each in lost if each.identity == identity), None):
                # A run-once function names its write, although each of its attempts has a new lease.
                has_moved_on = earlier.later_writes or (earlier.context != context and not identity.operation)
                if has_moved_on and not earlier.is_pending:
                    raise _ambiguous(earlier, identity)
                retry = earlier.retry(identity)
                retry.context = context
                return self._add(retry), not has_moved_on

            # For the same tenant, another route can lead to the same database or to another one.
            for earlier in on_any_route:
                if replace(earlier.identity, route=identity.route) == identity and not earlier.is_pending:
                    raise _ambiguous(earlier, identity)

            write = Write(identity, new_key(), context=context)
            if identity.method != "POST":
                write.overwrites = tuple(each.id for each in lost if each.identity.method != "POST")
            return self._add(write), False

    def overtake(self, own: Write | None = None) -> list[Write]:
        """Note that another write follows the lost ones, and return those."""
        with self._lock:
            writes = [each for each in self._unsettled.values() if each is not own]
            lost = [each for each in writes if each.later_writes or each.is_lost()]
            for write in lost:
                write.later_writes += 1
            return lost

    def retract(self, overtaken: list[Write]) -> None:
        """Reverse `overtake` for a request that has had no effect."""
        with self._lock:
            while overtaken:
                overtaken.pop().later_writes -= 1

    def resume(self, key: str) -> Write | None:
        """Continue the write of a request that still has its key from an earlier send."""
        with self._lock:
            writes = [each for each in self._unsettled.values() if each.key == key]
            earlier = max(writes, key=lambda each: each.is_lost(), default=None)
            return earlier and self._add(earlier.retry(earlier.identity))

    def settle(self, write: Write, state: KeyState, is_done: bool = False) -> None:
        with self._lock:
            if state != "free":
                write.is_lost, write.is_pending = lambda: True, state == "pending"
                self._add(write)
                return
            if not self._unsettled.pop(write.id, None):
                return
            if is_done:
                for overwritten in write.overwrites:
                    self._unsettled.pop(overwritten, None)

    def _add(self, write: Write) -> Write:
        self._unsettled[write.id] = write
        if len(self._unsettled) > MAX_UNSETTLED:
            oldest = self._unsettled.pop(next(iter(self._unsettled)))
            log.warning(
                "the run has too many writes without an outcome, so it has evicted the key of %s %s, and an "
                "equal request is now a new write; to retry that one, set Idempotency-Key to %s",
                oldest.identity.method,
                oldest.identity.target.partition("?")[0],
                oldest.key,
            )
        return write
