"""Background renewal of a run's leases, and notice of their revocation.

It uses threads under asyncio too, so that a blocked event loop loses no lease. The scheduling thread does no
I/O, so a hung node cannot delay `lost`.
"""

import threading
import time
from dataclasses import replace

from .._common import fork
from .._common.io import background
from .._common.log import log
from .._common.time import now
from .._common.types import present
from .._transport.session import ATTEMPT_TIMEOUT_S, Call, Session, backoff_s
from ..errors import Error, Forbidden, Unauthorized
from .hold import MIN_INTERVAL_S, Hold
from .revocations import Revocations

# Shorter than the shortest renewal interval, so new leases need not wake the scheduler. A lease that is
# released sooner opens no stream.
MAX_SLEEP_S = 0.25


def loss_reason(error: Error) -> str | None:
    """Return a reason if the error means that all of the run's leases are unusable."""
    return error.code if isinstance(error, Unauthorized | Forbidden) or error.code == "run_ended" else None


class Keeper:
    def __init__(self, session: Session, shared: Revocations | None = None) -> None:
        """Without `shared`, the run follows revocations with its own credential."""
        self._session = replace(session, blocking=True)
        self._holds: dict[str, Hold] = {}
        self._shared = shared
        self._revocations = shared or Revocations(session)
        self._may_have_missed_revocation = False
        self.after_fork()
        fork.register(self)

    def after_fork(self) -> None:
        for hold in self._holds.values():
            hold.after_fork()
        self._holds = {}
        self._lock = threading.RLock()
        self._scheduling = False
        self._unanswered: set[tuple[int, float]] = set()

    def add(self, hold: Hold) -> None:
        with self._lock:
            self._holds[hold.id] = hold
            if not self._scheduling:
                background("keeper", self._schedule())
                self._scheduling = True
            self._revocations.watch(hold, self)

    def end_all(self, reason: str) -> None:
        for hold in self._holds.copy().values():
            hold.end(reason)

    def on_gap(self) -> None:
        # The run's own stream would have been rejected if the run had ended.
        self._may_have_missed_revocation = self._revocations is self._shared

    def on_rejection(self, stream: Revocations, error: Error) -> None:
        if stream is not self._shared:
            self._end_if_run_is_over(error)
            return

        # A job outlives the token that has taken it, so it continues with a stream of its own.
        with self._lock:
            if self._revocations is stream:
                self._revocations = Revocations(self._session)
                for hold in self._holds.values():
                    stream.unwatch(hold)
                    self._revocations.watch(hold, self)

    async def _schedule(self) -> None:
        subscribe_at = now() + MAX_SLEEP_S
        try:
            while holds := self._live_holds():
                if now() >= subscribe_at:
                    self._follow_revocations(holds[0])
                self._tick(holds)
                wake_at = min(min(hold.renew_at, hold.deadline) for hold in holds)
                time.sleep(min(max(wake_at - now(), 0.001), MAX_SLEEP_S))
        except RuntimeError:
            log.exception("failed to start a thread; the leases cannot be renewed")
            with self._lock:
                self._scheduling = False
                self.end_all("internal")
                self._drop_ended()

    def _live_holds(self) -> list[Hold]:
        if self._session.nodes.closed:
            self.end_all("client_closed")
        with self._lock:
            self._drop_ended()
            self._scheduling = bool(self._holds)
            return list(self._holds.values())

    def _drop_ended(self) -> None:
        for hold in list(self._holds.values()):
            if hold.reason:
                del self._holds[hold.id]
                self._revocations.unwatch(hold)

    def _tick(self, holds: list[Hold]) -> None:
        """If a lease is due, renew it with all others that would be due before its next renewal."""
        at, nodes = now(), self._session.nodes
        intervals = [hold.interval_s for hold in holds if hold.renew_at <= at]
        if not intervals:
            return
        horizon = at + min(intervals)
        batch = [hold for hold in holds if hold.renew_at <= horizon]
        # Without a response by then, ask another node. This request stays in flight and can still succeed.
        left_s = min(hold.deadline for hold in batch) - at
        retry_at = at + min(max(left_s / 3, MIN_INTERVAL_S), ATTEMPT_TIMEOUT_S)
        for hold in batch:
            hold.renew_at = retry_at
        for node, overdue_at in self._unanswered.copy():
            if overdue_at <= at:
                nodes.avoid(node)
        background("renewal", self._renew(batch, nodes.preferred, retry_at))

    async def _renew(self, batch: list[Hold], node: int, retry_at: float) -> None:
        leases = [present(lease=hold.id, progress=hold.progress) for hold in batch]
        call = Call(
            "POST", "/v1/leases/renew", {"leases": leases, "grants": any(hold.has_grant for hold in batch)}
        )
        self._unanswered.add((node, retry_at))
        try:
            reply = await self._session.attempt(call, node, 3 * ATTEMPT_TIMEOUT_S)
        except Error as error:
            self._failed(batch, node, retry_at, error)
            return
        finally:
            self._unanswered.discard((node, retry_at))
        for hold, asked, result in zip(batch, leases, reply.body["results"], strict=True):
            if result.get("expires_in_ms") is not None:
                hold.renewed(result, reply.sent, asked.get("progress"))
            elif result.get("error") in ("lease_ended", "run_ended", "not_found", "forbidden"):
                hold.end(result.get("reason") or result["error"])

    def _failed(self, batch: list[Hold], node: int, retry_at: float, error: Error) -> None:
        if reason := loss_reason(error):
            self.end_all(reason)
            return
        self._session.nodes.avoid(node)
        sooner = min(now() + backoff_s(5, error), retry_at)
        for hold in batch:
            if hold.renew_at == retry_at:
                hold.renew_at = sooner
        # Last, because the application's handler may block.
        log.info("failed to renew %d leases; retrying until their deadline: %s", len(batch), error)

    def _follow_revocations(self, hold: Hold) -> None:
        self._revocations.open()
        if self._may_have_missed_revocation:
            self._may_have_missed_revocation = False
            background("run-check", self._check_run(hold))

    async def _check_run(self, hold: Hold) -> None:
        # A job's run ends with its lease, and the cluster then rejects any read with its credential.
        try:
            await self._session.get(f"/v1/leases/{hold.id}")
        except Error as error:
            self._end_if_run_is_over(error)

    def _end_if_run_is_over(self, error: Error) -> None:
        # Other errors say nothing about the leases.
        if isinstance(error, Unauthorized) or error.code == "run_ended":
            self.end_all(error.code)
