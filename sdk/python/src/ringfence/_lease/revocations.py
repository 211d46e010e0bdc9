"""A stream of a tenant's revocations, for the leases of one run or of all of a client's jobs."""

import math
import threading
from collections import OrderedDict
from dataclasses import replace
from typing import NamedTuple, Protocol
from weakref import WeakValueDictionary

from .._common import fork
from .._common.io import background
from .._common.time import now
from .._transport.session import Nodes, Session
from .._transport.stream import REVOCATIONS, Subscription
from ..errors import Error
from .hold import Hold

MAX_RECENT = 1024


class Listener(Protocol):
    def on_gap(self) -> None:
        """The stream is complete from now on, but may have missed an earlier revocation."""

    def on_rejection(self, stream: "Revocations", error: Error) -> None:
        """The cluster has rejected the stream, which does not reconnect."""


class _Watch(NamedTuple):
    hold: Hold
    listener: Listener


class _Revocation(NamedTuple):
    reason: str
    received_at: float


class Revocations:
    """Ends the watched leases that are revoked. The stream closes with the last of them."""

    def __init__(self, session: Session) -> None:
        # The token is not reloaded, because the next one may belong to another tenant.
        self._session = replace(session.with_token(session.token), blocking=True)
        self.after_fork()
        fork.register(self)

    def after_fork(self) -> None:
        self._lock = threading.RLock()
        self._watches: dict[str, _Watch] = {}
        self._subscription: Subscription | None = None
        self._rejection: Error | None = None
        # A revocation can overtake the response that grants its lease.
        self._recent: OrderedDict[str, _Revocation] = OrderedDict()
        # A revocation from before this time may be missing from `_recent`.
        self._complete_since = -math.inf

    def watch(self, hold: Hold, listener: Listener) -> None:
        with self._lock:
            self._watches[hold.id] = _Watch(hold, listener)
            earlier, rejection = self._recent.get(hold.id), self._rejection
            has_gap = hold.sent <= self._complete_since

        # A listener takes its own lock, so it is never called under this one.
        if earlier:
            hold.end(earlier.reason)
        elif rejection:
            listener.on_rejection(self, rejection)
        elif has_gap:
            listener.on_gap()

    def unwatch(self, hold: Hold) -> None:
        with self._lock:
            self._watches.pop(hold.id, None)
            if self._subscription and not self._watches:
                self._subscription.close()
                self._subscription = self._rejection = None

    def open(self) -> None:
        with self._lock:
            if self._watches and not self._subscription:
                subscription = Subscription(self._session, REVOCATIONS, on_connect=self._on_connect)
                background("revocations", self._follow(subscription))
                self._subscription = subscription

    async def _follow(self, subscription: Subscription) -> None:
        try:
            while batch := await subscription.read():
                for event in batch.events:
                    self._on_revocation(event["lease"], event["reason"])
        except Error as error:
            self._on_rejection(subscription, error)

    def _on_connect(self) -> None:
        # A node replays only the latest revocations, and can lose those in a restart.
        with self._lock:
            self._complete_since = now()
            listeners = self._listeners()

        for listener in listeners:
            listener.on_gap()

    def _on_rejection(self, subscription: Subscription, error: Error) -> None:
        with self._lock:
            if subscription is not self._subscription:
                return
            self._rejection = error
            listeners = self._listeners()

        for listener in listeners:
            listener.on_rejection(self, error)

    def _on_revocation(self, lease: str, reason: str) -> None:
        with self._lock:
            self._recent[lease] = _Revocation(reason, now())
            if len(self._recent) > MAX_RECENT:
                _, oldest = self._recent.popitem(last=False)
                self._complete_since = max(self._complete_since, oldest.received_at)
            watch = self._watches.get(lease)

        if watch:
            watch.hold.end(reason)

    def _listeners(self) -> set[Listener]:
        return {watch.listener for watch in self._watches.values()}


_shared: WeakValueDictionary[tuple[Nodes, str | None], Revocations] = WeakValueDictionary()


def shared_by(client: Session) -> Revocations:
    """Return the stream for the jobs that a client takes with its current token."""
    return _shared.setdefault((client.nodes, client.token), Revocations(client))
