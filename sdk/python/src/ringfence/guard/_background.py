"""Threads that refresh keys, follow the fences stream, deliver receipts and evict stored responses."""

import json
import threading
import time
from collections.abc import Callable

from .. import Batch, Client, Stream
from ..errors import InvalidRequest
from . import _receipts
from ._connection import Connection, Source, connect
from ._keys import Keys, log

_RETRY_DELAY_S = 1.0
_POLL_INTERVAL_S = 0.5
_EVICTION_INTERVAL_S = 600.0
_JOIN_TIMEOUT_S = 10.0
_NOW_MS = "ringfence.now_of('{}')"
_NEXT_RECEIPT = """
    SELECT number, body FROM ringfence.outbox WHERE cluster = %s AND tenant = %s AND topic = %s
    ORDER BY number LIMIT 1 FOR UPDATE SKIP LOCKED"""


class Background:
    def __init__(self, database: Source, keys: Keys) -> None:
        self._database = database
        self._keys = keys
        self._realm = (keys.cluster, keys.tenant)
        self._stopped = threading.Event()
        self._threads: list[threading.Thread] = []
        self._stream: Stream[Batch] | None = None
        self.last_message_at: float | None = None

    def follow(self, client: Client) -> None:
        """Record the current fences before returning, so that a restart does not admit a revoked lease."""
        self.record_snapshot(client)
        self._repeat("follow the fences stream", lambda: self._follow(client), _RETRY_DELAY_S, at_once=True)

    def record_snapshot(self, client: Client) -> None:
        with connect(self._database) as connection, client.fences() as stream:
            self._record(connection, next(iter(stream)))

    def deliver_receipts(self, client: Client) -> None:
        self._repeat("deliver receipts", lambda: self._deliver(client), _RETRY_DELAY_S, at_once=True)

    def maintain(self, key_refresh_s: float, retention_ms: int) -> None:
        self._repeat("refresh the keys", self._keys.refresh, key_refresh_s)
        interval_s = min(_EVICTION_INTERVAL_S, retention_ms / 1000)
        self._repeat("evict stored responses", lambda: self._evict(retention_ms), interval_s)

    def stop(self) -> None:
        self._stopped.set()
        if self._stream:
            self._stream.close()
        for thread in self._threads:
            thread.join(_JOIN_TIMEOUT_S)

    def _repeat(self, name: str, task: Callable[[], None], delay_s: float, at_once: bool = False) -> None:
        def run() -> None:
            wait_s = 0 if at_once else delay_s
            while not self._stopped.wait(wait_s):
                wait_s = delay_s
                try:
                    task()
                except Exception as error:
                    if not self._stopped.is_set():
                        log.warning("failed to %s, retrying: %s", name, error)

        thread = threading.Thread(target=run, name=f"ringfence: {name}", daemon=True)
        thread.start()
        self._threads.append(thread)

    def _follow(self, client: Client) -> None:
        # Each database connection starts from a snapshot, in case a failover lost recorded events.
        with connect(self._database) as connection, client.fences() as stream:
            self._stream = stream
            if not self._stopped.is_set():
                for batch in stream:
                    self._record(connection, batch)

    def _record(self, connection: Connection, batch: Batch) -> None:
        if withdrawals := [event for event in batch.events if "withdrawn" in event]:
            query = f"SELECT ringfence.withdraw(%s, %s::jsonb, {_NOW_MS})"
            connection.execute(query, [self._keys.cluster, json.dumps(withdrawals)])
        fences = json.dumps([event for event in batch.events if "lease" in event])
        connection.execute(f"SELECT ringfence.learn(%s, %s, %s::jsonb, {_NOW_MS})", [*self._realm, fences])
        self.last_message_at = time.monotonic()

    def _deliver(self, client: Client) -> None:
        with connect(self._database) as connection:
            while not self._stopped.is_set():
                with connection.transaction():
                    if row := connection.execute(_NEXT_RECEIPT, [*self._realm, _receipts.TOPIC]).fetchone():
                        _send_receipt(client, connection, *row)
                if not row:
                    self._stopped.wait(_POLL_INTERVAL_S)

    def _evict(self, retention_ms: int) -> None:
        with connect(self._database) as connection:
            query = f"SELECT ringfence.retire_before(%s, %s, {_NOW_MS} - %s)"
            connection.execute(query, [*self._realm, retention_ms])


def _send_receipt(client: Client, connection: Connection, number: int, signed: str) -> None:
    try:
        client.add_receipt(_receipts.for_cluster(signed))
    except (InvalidRequest, LookupError, ValueError) as error:
        # It would block every later receipt.
        topic = f"{_receipts.TOPIC}/invalid"
        log.error("receipt %d is invalid and was moved to the outbox topic %s: %s", number, topic, error)
        connection.execute("UPDATE ringfence.outbox SET topic = %s WHERE number = %s", [topic, number])
    else:
        connection.execute("DELETE FROM ringfence.outbox WHERE number = %s", [number])
