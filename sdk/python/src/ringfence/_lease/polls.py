"""Long polls that all of a client's waiting leases and jobs share.

They run in threads under asyncio too, so that a blocked event loop loses no queue position.

Time is divided into rounds, and every poll ends with its round. A new waiter gets a further poll, because
restarting one would flag its other waiters as away. The next round merges them into chunks in the order of
arrival. A grant then ends only one chunk's poll, so a handoff costs little however many are waiting.
"""

import asyncio
import math
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from weakref import WeakValueDictionary

from .._common import fork
from .._common.io import background, running_loop
from .._common.log import log
from .._common.time import MAX_WAIT_S, now
from .._common.types import Json
from .._transport.pool import Abort
from .._transport.session import POLL_TIMEOUT_S, UNTRUSTED, Call, Nodes, Session, backoff_s, is_transient
from ..errors import Error, Unavailable

POLL_PATH = "/v1/leases/poll"
EARLY_GRANT = {"Prefer": "early-grant"}
# The time after a deadline in which the cluster normally reports that the wait has ended.
LATE_S = 2
# The length of a single request's poll. Short polls detect a hung node, which closes no connection.
POLL_S = 2
ROUND_S = 3.0
# The time for which the polls of a round can return before the next one starts.
MERGE_S = 0.1
# Each poll needs a thread and a connection, so chunks grow once there are `MAX_CHUNKS` of them.
MIN_CHUNK = 100
MAX_CHUNKS = 16
# The cluster's limit.
MAX_CHUNK = 1000
# Beyond this many polls that a merge would save, new waiters are collected for `PACE_S` first.
MAX_SPARE_POLLS = 8
PACE_S = 0.25
# Python can miss a signal that arrives just before the main thread blocks.
MAX_MAIN_THREAD_SLEEP_S = 2.0


class Waiter:
    """A queued lease, as its caller and the polls share it."""

    def __init__(self, lease: str, blocking: bool) -> None:
        self.lease = lease
        self.result: Json | None = None
        """The poll's entry for the lease, once that no longer waits."""
        self.is_dropped = False
        """Whether the shared polls cannot serve it, so that the caller must poll by itself."""
        self._loop = None if blocking else running_loop()
        self._event = threading.Event() if blocking else asyncio.Event()

    @property
    def is_done(self) -> bool:
        return self.is_dropped or self.result is not None

    @property
    def is_orphaned(self) -> bool:
        return self._loop is not None and self._loop.is_closed()

    def wake(self) -> None:
        if not self._loop:
            self._event.set()
            return
        with suppress(RuntimeError):  # The loop has closed.
            self._loop.call_soon_threadsafe(self._event.set)

    async def sleep(self, until: float) -> None:
        """Sleep until `wake`, but no longer than `until`. It can also return earlier."""
        delay_s = min(max(until - now(), 0), MAX_WAIT_S)
        if isinstance(self._event, asyncio.Event):
            timer = running_loop().call_later(delay_s, self._event.set)
            try:
                await self._event.wait()
            finally:
                timer.cancel()
        elif threading.current_thread() is threading.main_thread():
            self._event.wait(min(delay_s, MAX_MAIN_THREAD_SLEEP_S))
        else:
            self._event.wait(delay_s)
        self._event.clear()


@dataclass(eq=False)
class _Poll:
    """The requests for one chunk during one round."""

    waiters: list[Waiter]
    ends_at: float
    abort: Abort = field(default_factory=Abort)


class Poller:
    def __init__(self, session: Session) -> None:
        self._session = replace(session, blocking=True)
        self.after_fork()
        fork.register(self)

    def after_fork(self) -> None:
        self._lock = threading.RLock()
        self._changed = threading.Condition(self._lock)
        # In the order of arrival. A waiter without a poll maps to `None`.
        self._waiters: dict[Waiter, _Poll | None] = {}
        self._polls: set[_Poll] = set()
        self._is_scheduling = False
        self._round_ends_at = self._started_at = -math.inf

    @contextmanager
    def polling(self, lease: str, blocking: bool, *, leaves_by_closing: bool = False) -> Iterator[Waiter]:
        """Poll a lease during the block.

        `leaves_by_closing` is for a request that has no other way to leave the queue. If the block ends
        early, this closes its poll, so that the cluster does not grant a lease that nobody waits for.
        """
        waiter = Waiter(lease, blocking)
        try:
            self._add(waiter)
            yield waiter
        finally:
            with self._lock:
                poll = self._waiters.pop(waiter, None)
                if not self._waiters:
                    self._changed.notify()
            if poll and leaves_by_closing:
                poll.abort()

    def _add(self, waiter: Waiter) -> None:
        with self._lock:
            self._waiters[waiter] = None
            self._changed.notify()
            if self._is_scheduling:
                return
            try:
                background("waits", self._schedule())
                self._is_scheduling = True
            except RuntimeError:  # The interpreter is shutting down, or has no more threads.
                self._drop([waiter])

    async def _schedule(self) -> None:
        nodes = self._session.nodes
        with self._lock:
            nodes.on_close.add(self._close)
            while self._waiters:
                self._changed.wait(max(self._start_polls() - now(), 0))
            nodes.on_close.discard(self._close)
            self._is_scheduling = False

    def _start_polls(self) -> float:
        """Start polls for the waiters that have none, or put that off. Return when to call this again."""
        at = now()
        chunk = min(max(math.ceil(len(self._waiters) / MAX_CHUNKS), MIN_CHUNK), MAX_CHUNK)
        if at >= self._round_ends_at:
            is_merging = any(poll.ends_at == self._round_ends_at for poll in self._polls)
            if is_merging and at < self._round_ends_at + MERGE_S:
                return self._round_ends_at + MERGE_S
            self._round_ends_at = at + ROUND_S
        elif (
            len(self._polls) > len(self._waiters) // chunk + MAX_SPARE_POLLS
            and at < self._started_at + PACE_S
        ):
            return self._started_at + PACE_S

        idle = [waiter for waiter, poll in self._waiters.items() if not poll]
        for start in range(0, len(idle), chunk):
            self._start(_Poll(idle[start : start + chunk], self._round_ends_at))
            self._started_at = at
        return self._round_ends_at if self._waiters else at

    def _start(self, poll: _Poll) -> None:
        try:
            background("poll", self._run(poll))
        except RuntimeError:
            self._drop(poll.waiters)
            return
        self._polls.add(poll)
        self._waiters.update(dict.fromkeys(poll.waiters, poll))

    async def _run(self, poll: _Poll) -> None:
        try:
            failures = 0
            while (waiters := self._remaining(poll)) and now() < poll.ends_at and not poll.abort.is_set:
                if error := await self._send(poll, waiters):
                    failures += 1
                    await self._session.io.sleep(backoff_s(failures, error))
        except Exception as error:
            log.debug("the shared poll cannot serve %d waiters: %s", len(poll.waiters), error)
            self._drop(poll.waiters)
        finally:
            with self._lock:
                self._polls.discard(poll)
                self._waiters.update(dict.fromkeys(self._remaining(poll)))
                self._changed.notify()

    def _remaining(self, poll: _Poll) -> list[Waiter]:
        with self._lock:
            self._drop([waiter for waiter in poll.waiters if waiter.is_orphaned])
            return [waiter for waiter in poll.waiters if waiter in self._waiters]

    async def _send(self, poll: _Poll, waiters: list[Waiter]) -> Error | None:
        """Poll once. Return an error that a retry can overcome, and raise any other."""
        session, wait_s = self._session, max(poll.ends_at - now(), 0)
        node, token = session.nodes.preferred, session.token
        leases = list(dict.fromkeys(waiter.lease for waiter in waiters))
        body = {"leases": leases, "wait_ms": math.ceil(wait_s * 1000)}
        try:
            reply = await session.send_once(
                Call("POST", POLL_PATH, body, headers=EARLY_GRANT, poll_s=wait_s, abort=poll.abort),
                node,
                POLL_TIMEOUT_S,
            )
        except Error as error:
            if poll.abort.is_set or await session.replace_token(error, token):
                return None
            if error.code == UNTRUSTED or not (is_transient(error) or error.in_doubt):
                raise
            session.nodes.avoid(node)
            return error

        self._deliver(waiters, {result["lease"]: result for result in reply.body["results"]})
        if reply.body["results"] or now() >= poll.ends_at - MERGE_S:
            return None
        session.nodes.avoid(node)
        return Unavailable("the node is shutting down")

    def _deliver(self, waiters: list[Waiter], results: dict[str, Json]) -> None:
        with self._lock:
            for waiter in waiters:
                if not (result := results.get(waiter.lease)):
                    continue
                # The token may have been replaced by another principal's, but the run's own still works.
                if result.get("error", {}).get("error") in ("not_found", "forbidden"):
                    self._drop([waiter])
                else:
                    waiter.result = result
                    self._waiters.pop(waiter, None)
                    waiter.wake()

    def _drop(self, waiters: list[Waiter]) -> None:
        with self._lock:
            for waiter in waiters:
                if waiter in self._waiters:
                    del self._waiters[waiter]
                    waiter.is_dropped = True
                    waiter.wake()

    def _close(self) -> None:
        with self._lock:
            self._drop(list(self._waiters))
            for poll in self._polls:
                poll.abort()


_pollers: WeakValueDictionary[tuple[Nodes, str | None], Poller] = WeakValueDictionary()


def poller_of(session: Session) -> Poller:
    """Return the poller that a client's waits with this token share."""
    key = session.nodes, session.token
    return _pollers.get(key) or _pollers.setdefault(key, Poller(session))


def warn_if_abandoned(error: Error, subject: str) -> None:
    """Report a wait that has lost its position, and that its caller is about to repeat."""
    if error.problem.get("abandoned"):
        log.warning(
            "%s has lost its place in the queue, because the cluster got no poll for about 6 s, as when the "
            "process is suspended or the network fails; it queues again at the back",
            subject,
        )


def warn_of_missed_turn(subject: str) -> None:
    """Report a lease that has expired unused, and that its caller is about to request again."""
    log.warning(
        "%s has lost its turn, because its lease expired before the first renewal, as when the process is "
        "suspended or its event loop is blocked; it queues again at the back",
        subject,
    )
