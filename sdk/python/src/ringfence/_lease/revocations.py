"""A stream of a tenant's revocations, which all of a client's runs and jobs share."""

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
    session: Session

    def on_gap(self) -> None:
        """The stream is complete from now on, but may have missed an earlier revocation."""

    def on_rejection(self, error: Error) -> None:
        """The cluster has rejected a stream with the listener's credential."""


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
        # A revocation can overtake the response that grants its lease.
        self._recent: OrderedDict[str, _Revocation] = OrderedDict()
        # A revocation from before this time may be missing from `_recent`.
        self._complete_since = -math.inf

    def watch(self, hold: Hold, listener: Listener) -> None:
        with self._lock:
            # The scheduler may have dropped an ended lease already, and would not unwatch it again.
            if hold.reason:
                return
            self._watches[hold.id] = _Watch(hold, listener)
            earlier = self._recent.get(hold.id)
            has_gap = hold.sent <= self._complete_since

        if earlier:
            hold.end(earlier.reason)
        elif has_gap:
            self._report_gap(listener)

    def unwatch(self, hold: Hold) -> None:
        with self._lock:
            self._watches.pop(hold.id, None)
            if self._subscription and not self._watches:
                self._subscription.close()
                self._subscription = None

    def open(self) -> None:
        with self._lock:
            if self._watches and not self._subscription:
                subscription = self._subscribe(self._session)
                background("revocations", self._follow(subscription))
                self._subscription = subscription

    def _subscribe(self, session: Session) -> Subscription:
        return Subscription(session, REVOCATIONS, on_connect=self._on_connect)

    async def _follow(self, subscription: Subscription) -> None:
        """A run outlives its client's token. Once that is rejected, any run's credential serves all runs."""
        lender: Listener | None = None
        while error := await self._read(subscription):
            if lender:
                lender.on_rejection(error)

            with self._lock:
                is_current = subscription is self._subscription
                subscription.close()
                if not is_current:
                    return
                # If the lender's run has not ended, the stream would fail with any other credential too.
                live = [watch.listener for watch in self._watches.values() if not watch.hold.reason]
                if not live or lender in live:
                    self._subscription = None
                    return
                lender = live[-1]
                self._subscription = subscription = self._subscribe(lender.session)

    async def _read(self, subscription: Subscription) -> Error | None:
        """Return the error that rejects the stream, or `None` once it is closed."""
        try:
            while batch := await subscription.read():
                for event in batch.events:
                    self._on_revocation(event["lease"], event["reason"])
        except Error as error:
            return error
        return None

    def _on_connect(self) -> None:
        # A node replays only the latest revocations, and can lose those in a restart.
        with self._lock:
            self._complete_since = now()
            listeners = {watch.listener for watch in self._watches.values()}

        for listener in listeners:
            self._report_gap(listener)

    def _report_gap(self, listener: Listener) -> None:
        # A stream with the run's own credential would have been rejected if the run had ended.
        if listener.session.token != self._session.token:
            listener.on_gap()

    def _on_revocation(self, lease: str, reason: str) -> None:
        with self._lock:
            self._recent[lease] = _Revocation(reason, now())
            if len(self._recent) > MAX_RECENT:
                _, oldest = self._recent.popitem(last=False)
                self._complete_since = max(self._complete_since, oldest.received_at)
            watch = self._watches.get(lease)

        if watch:
            watch.hold.end(reason)


_shared: WeakValueDictionary[tuple[Nodes, str | None], Revocations] = WeakValueDictionary()


def shared_by(client: Session) -> Revocations:
    """Return the stream for the runs that a client starts or takes with its current token."""
    key = client.nodes, client.token
    return _shared.get(key) or _shared.setdefault(key, Revocations(client))
