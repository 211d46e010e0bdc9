"""Threads that refresh keys, follow the fences stream, deliver receipts and evict stored responses."""

import threading
import time
from collections.abc import Callable
from contextlib import closing

from ... import Client
from ..._common.log import guard_log as log
from ...errors import ConfigurationError, Error
from .._database.connection import Source
from .activity import Activity
from .delivery import Delivery
from .follower import Follower
from .keys import Keys
from .link import Link
from .revocations import Revocations

_RETRY_DELAY_S = 1.0
# The time for which receipts collect, unless they fill a batch.
_BATCH_INTERVAL_S = 0.5
# A database can sleep only without connections.
_IDLE_CONNECTION_S = 30.0
_EVICTION_INTERVAL_S = 600.0
# One statement evicts a whole backlog.
_EVICTION_DEADLINE_S = 300.0
_JOIN_TIMEOUT_S = 10.0
_EVICT = "SELECT ringfence.maintain(%s, %s, %s)"

Task = Callable[[Link], None]


class Background:
    def __init__(self, database: Source, keys: Keys, activity: Activity) -> None:
        assert keys.cluster
        self._database = database
        self._keys = keys
        self._activity = activity
        self._realm = (keys.cluster, keys.tenant)
        self._stopped = threading.Event()
        self._threads: list[threading.Thread] = []
        self._follower: Follower | None = None

    @property
    def last_message_at(self) -> float | None:
        return self._follower.last_message_at if self._follower else None

    def follow(self, client: Client, revocations: Revocations) -> None:
        """Record the current fences before returning, so that a restart does not admit a revoked lease."""
        # The fences of a recreated cluster must not be stored as those of the old one.
        client._session.credential.cluster = self._keys.cluster
        self._follower = follower = Follower(client, self._realm, revocations, self._activity)
        self.record_snapshot(client)
        read = self._reporting_rejection(client, lambda _: follower.read())
        self._repeat("follow the fences stream", read, _RETRY_DELAY_S, at_once=True)
        self._repeat("store the fences stream", follower.store_received, _RETRY_DELAY_S, at_once=True)

    @property
    def needs_check(self) -> bool:
        return bool(self._follower and self._follower.needs_check)

    def check_database(self) -> None:
        """Store the fences again if the database was replaced while the guard was idle. Blocks."""
        if self._follower:
            with closing(Link(self._database)) as link:
                self._follower.check_database(link)

    def record_snapshot(self, client: Client) -> None:
        if self._follower:
            with closing(Link(self._database)) as link:
                self._reporting_rejection(client, self._follower.store_snapshot)(link)

    def deliver_receipts(self, client: Client) -> None:
        activity, delivery = self._activity, Delivery(client, self._realm)

        def deliver(link: Link) -> None:
            while not self._stopped.is_set():
                activity.may_have_receipts.clear()
                count, has_more = delivery.deliver_batch(link)
                # Another process may have claimed the others, and may die before it has sent them.
                is_done = not has_more and time.monotonic() > activity.expects_receipts_until
                while is_done and not self._stopped.is_set():
                    if activity.may_have_receipts.wait(_IDLE_CONNECTION_S):
                        break
                    link.close()
                if not (has_more and count):
                    self._stopped.wait(_BATCH_INTERVAL_S)

        self._repeat(
            "deliver receipts", self._reporting_rejection(client, deliver), _RETRY_DELAY_S, at_once=True
        )

    def maintain(self, key_refresh_s: float, retention_ms: int) -> None:
        last_run_at = 0.0

        def evict(link: Link) -> None:
            nonlocal last_run_at
            now, request_at = time.monotonic(), self._activity.last_request_at
            # After the last request, one run compacts its records, and a later one evicts its response.
            expires_at = max(request_at, self._activity.expects_receipts_until) + retention_ms / 1000
            if last_run_at <= request_at or last_run_at <= expires_at < now:
                link.rows(_EVICT, *self._realm, retention_ms, deadline_s=_EVICTION_DEADLINE_S)
                last_run_at = now

        self._repeat("refresh the keys", lambda _: self._keys.refresh(), key_refresh_s)
        self._repeat("evict stored responses", evict, min(_EVICTION_INTERVAL_S, retention_ms / 1000))

    def stop(self) -> None:
        self._stopped.set()
        self._activity.may_have_receipts.set()
        if self._follower:
            self._follower.stop()
        for thread in self._threads:
            thread.join(_JOIN_TIMEOUT_S)

    def _repeat(self, name: str, task: Task, delay_s: float, at_once: bool = False) -> None:
        def run() -> None:
            wait_s, link = 0 if at_once else delay_s, Link(self._database)
            while not self._stopped.wait(wait_s):
                wait_s = delay_s
                try:
                    with closing(link):
                        task(link)
                except Exception as error:
                    if not self._stopped.is_set():
                        log.warning("failed to %s, retrying: %s", name, error)

        thread = threading.Thread(target=run, name=f"ringfence: {name}", daemon=True)
        thread.start()
        self._threads.append(thread)

    def _reporting_rejection(self, client: Client, task: Task) -> Task:
        def run(link: Link) -> None:
            try:
                task(link)
            except Error as error:
                if error.status == 401:
                    self._report_rejection(client)
                raise

        return run

    def _report_rejection(self, client: Client) -> None:
        directory = client._session.credential.directory
        log.error(
            "the cluster rejected the guard's token, so revocations go unnoticed; %s",
            f"reading it again from {directory}, which must have a valid `target` token"
            if directory
            else "restart the service with a new `target` token",
        )
        if (cluster := client.jwks()["cluster"]) != self._keys.cluster:
            raise ConfigurationError(
                f"cluster {cluster} has replaced {self._keys.cluster}; restart the service to trust it"
            )
