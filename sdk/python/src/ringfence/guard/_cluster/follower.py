"""Follows the fences stream. One thread reads it and another stores it, so that neither delays the other."""

import json
import queue
import threading
import time

from ... import Batch, Client, Stream
from ..._common.log import guard_log as log
from ..._transport.stream import SILENCE_S
from .._common.rejection import Json
from .activity import Activity
from .link import Link, Realm
from .revocations import Revocations, is_revocation

_MAX_EVENTS_PER_CALL = 1000
# The result changes when another server or a restored copy takes the database's place.
_STORE = "SELECT ringfence.store_events(%s, %s, %s::jsonb)"
# The stream has a heartbeat every 15 s, at which a guard that serves requests checks its database.
_MAX_UNCHECKED_S = 16.0


class Follower:
    def __init__(self, client: Client, realm: Realm, revocations: Revocations, activity: Activity) -> None:
        self._client = client
        self._realm = realm
        self._revocations = revocations
        self._stopped = threading.Event()
        self._stream: Stream[Batch] | None = None
        self._received: queue.Queue[list[Json]] = queue.Queue()
        self._needs_snapshot = False
        self._database: str | None = None
        self._activity = activity
        self._checked_at = time.monotonic()
        self._checking = threading.Lock()
        self.last_message_at: float | None = None

    @property
    def needs_check(self) -> bool:
        """Whether the guard has been idle, so that it would not have noticed a restore."""
        return time.monotonic() - self._checked_at > _MAX_UNCHECKED_S

    def check_database(self, link: Link) -> None:
        with self._checking:
            if not self.needs_check:
                return
            try:
                if self._has_moved(link, []) or self._needs_snapshot:
                    self.store_snapshot(link)
            except Exception as error:
                # As during an outage of the stream, writes continue, and the thread tries again.
                log.warning("failed to check the database after an idle time: %s", error)
                self._needs_snapshot = True
                self._received.put([])
            self._checked_at = time.monotonic()

    def store_snapshot(self, link: Link) -> None:
        with self._client.fences() as stream:
            events = next(iter(stream)).events
        self._revocations.add(events)
        self._store(link, events)

    def read(self) -> None:
        while not self._stopped.is_set():
            with self._client.fences() as stream:
                self._stream = stream
                for batch in () if self._stopped.is_set() else stream:
                    self._revocations.add(batch.events)
                    self._received.put(batch.events)

    def store_received(self, link: Link) -> None:
        while (events := self._take_received()) is not None:
            if not (self._needs_snapshot or self._has_work(events)):
                link.close()
                self.last_message_at = time.monotonic()
                continue
            try:
                self._store(link, events)
            except Exception:
                # The next snapshot has the live leases, so they need not pile up during an outage.
                self._received.put(list(filter(is_revocation, events)))
                self._needs_snapshot = True
                raise
            if self._needs_snapshot:
                # Start from a snapshot, in case a failover has lost stored events.
                self._needs_snapshot = False
                self._close_stream()

    def stop(self) -> None:
        self._stopped.set()
        self._received.put([])
        self._close_stream()

    def _close_stream(self) -> None:
        if self._stream:
            self._stream.close()

    def _take_received(self) -> list[Json] | None:
        """Wait for a message, which may be a heartbeat without events. Return `None` once stopped."""
        while True:
            try:
                events = self._received.get(timeout=SILENCE_S)
                break
            except queue.Empty:
                log.warning("the fences stream is silent, so revocations go unnoticed; check the cluster")
        while not self._received.empty():
            events += self._received.get()
        return None if self._stopped.is_set() else events

    def _has_work(self, events: list[Json]) -> bool:
        return any(map(_is_stored, events)) or self._activity.last_request_at > self._checked_at

    def _store(self, link: Link, events: list[Json]) -> None:
        if stored := list(filter(_is_stored, events)):
            # Another replica may have served the lease's writes, and died before it sent their receipts.
            self._activity.may_have_receipts.set()
        for start in range(0, len(stored) or 1, _MAX_EVENTS_PER_CALL):
            # Behind a pooler, a failover between two calls causes no error.
            if self._has_moved(link, stored[start : start + _MAX_EVENTS_PER_CALL]):
                self._needs_snapshot = True
        self.last_message_at = time.monotonic()
        self._checked_at = self.last_message_at

    def _has_moved(self, link: Link, events: list[Json]) -> bool:
        """Store events, and return whether another database has taken the place of the last one."""
        [(database,)] = link.rows(_STORE, *self._realm, json.dumps(events))
        earlier, self._database = self._database, database
        return earlier not in (None, database)


def _is_stored(event: Json) -> bool:
    return "lease" in event or "withdrawn" in event
