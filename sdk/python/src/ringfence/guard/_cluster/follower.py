"""Follows the fences stream. One thread reads it and another stores it, so that neither delays the other."""

import json
import queue
import threading
import time

from ... import Batch, Client, Stream
from ..._common.log import guard_log as log
from ..._transport.stream import SILENCE_S
from .._common.rejection import Json
from .link import Link, Realm
from .revocations import Revocations, is_revocation

_MAX_EVENTS_PER_CALL = 1000
_WITHDRAW = "SELECT ringfence.withdraw(%s, %s::jsonb, ringfence.now_of('{}'))"
# The second column changes when another server or a restored copy takes the database's place.
_LEARN = """SELECT ringfence.learn(%s, %s, %s::jsonb, ringfence.now_of('{}')),
    concat(extract(epoch FROM pg_postmaster_start_time()), '/', 'ringfence.marks'::regclass::oid)"""


class Follower:
    def __init__(self, client: Client, realm: Realm, revocations: Revocations) -> None:
        self._client = client
        self._realm = realm
        self._revocations = revocations
        self._stopped = threading.Event()
        self._stream: Stream[Batch] | None = None
        self._received: queue.Queue[list[Json]] = queue.Queue()
        self._needs_snapshot = False
        self._database: str | None = None
        self.last_message_at: float | None = None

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

    def _store(self, link: Link, events: list[Json]) -> None:
        if withdrawals := [event for event in events if "withdrawn" in event]:
            link.rows(_WITHDRAW, self._realm[0], json.dumps(withdrawals))
        fences = [event for event in events if "lease" in event]
        # A heartbeat makes a call too, which finds a dead connection.
        for start in range(0, len(fences) or 1, _MAX_EVENTS_PER_CALL):
            batch = json.dumps(fences[start : start + _MAX_EVENTS_PER_CALL])
            [(_, database)] = link.rows(_LEARN, *self._realm, batch)

            # Behind a pooler, a failover between two calls causes no error.
            self._needs_snapshot |= self._database not in (None, database)
            self._database = database
        self.last_message_at = time.monotonic()
