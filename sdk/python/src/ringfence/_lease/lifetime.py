"""The end of a run that this client has created, which it postpones by the time that the run waits."""

import math
import threading
from dataclasses import replace

from .._common import fork
from .._common.log import log
from .._common.time import now
from .._transport.runs import extend_run
from .._transport.session import Reply, Session, is_transient
from ..errors import Error

# The cluster's limit, less a margin for its clock.
MAX_LIFETIME_S = 30 * 86_400 - 60
MIN_CREDIT_S = 1
RETRY_S = 10


class Lifetime:
    """Does nothing until `follow` is called. The waits of a run can overlap, and then count once."""

    def __init__(self, creator: Session) -> None:
        self._creator, self._run = creator, ""
        self._ends_at = self._latest_end = math.inf
        self._counted_until = self._retry_at = self._uncredited_s = 0.0
        self._waits: set[object] = set()
        self._lock = threading.Lock()

    def follow(self, created: Reply) -> None:
        self._run, self._latest_end = created.body["id"], created.sent + MAX_LIFETIME_S
        self._ends_at = created.sent + created.body["expires_in_ms"] / 1000
        fork.register(self)

    def after_fork(self) -> None:
        self._lock, self._waits, self._uncredited_s = threading.Lock(), set(), 0

    def begin_wait(self, wait: object) -> None:
        with self._lock:
            self._count()
            self._waits.add(wait)

    def end_wait(self, wait: object) -> bool:
        """Return whether the wait had begun."""
        if wait not in self._waits:
            return False
        with self._lock:
            self._count()
            self._waits.discard(wait)
        return True

    def _count(self) -> None:
        at = now()
        if self._waits:
            self._uncredited_s += at - self._counted_until
        self._counted_until = at

    @property
    def due_at(self) -> float:
        """When a wait will have used up half of what the run had left, so that it needs a credit."""
        with self._lock:
            return self._due_at()

    def _due_at(self) -> float:
        waiting_since = self._counted_until - self._uncredited_s
        halfway = (waiting_since + self._ends_at) / 2
        return max(halfway, waiting_since + MIN_CREDIT_S, self._retry_at)

    async def credit(self, blocking: bool, *, only_if_due: bool = False) -> None:
        """Extend the run by the time that it has waited. A failure leaves that for the next call."""
        if not (by_s := self._claim(only_if_due)):
            return
        try:
            await extend_run(replace(self._creator, blocking=blocking), self._run, by_s)
        except Error as error:
            log.info("failed to extend %s by the time that it has waited: %s", self._run, error)
            if is_transient(error) or error.in_doubt:
                self._return(by_s)
            else:
                # The run has ended or reached its limit.
                self._ends_at = math.inf
        except BaseException:
            self._return(by_s)
            raise

    def _claim(self, only_if_due: bool) -> float:
        """Take the time out of the account before it is sent, so that concurrent waits credit it once."""
        with self._lock:
            self._count()
            if self._uncredited_s < MIN_CREDIT_S or (only_if_due and now() < self._due_at()):
                return 0
            by_s = min(self._uncredited_s, self._latest_end - self._ends_at)
            if self._ends_at == math.inf or by_s < MIN_CREDIT_S:
                self._ends_at = math.inf
                return 0
            self._uncredited_s -= by_s
            self._ends_at += by_s
            return by_s

    def _return(self, by_s: float) -> None:
        with self._lock:
            self._uncredited_s += by_s
            self._ends_at -= by_s
            self._retry_at = now() + RETRY_S

    def note_extension(self, by_s: float) -> None:
        with self._lock:
            self._ends_at += by_s
