"""The schedule on which all of a client's leases are renewed.

It uses threads under asyncio too, so that a blocked event loop loses no lease. The scheduling thread does no
I/O, so a hung node cannot delay `lost`.
"""

import threading
import time
from collections import deque
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

from .._common import fork
from .._common.io import background
from .._common.log import log
from .._common.time import now
from .._transport.session import Nodes
from .hold import Hold
from .renewals import Renewals

if TYPE_CHECKING:
    from .keeper import Keeper

# Shorter than the shortest renewal interval, so new leases need not wake the scheduler. A lease that is
# released sooner opens no stream.
MAX_SLEEP_S = 0.25
# Each pass visits every lease.
MIN_SLEEP_S = 0.01
# The share of its interval by which a renewal can be early, so that many runs need few passes and requests.
EARLY_SHARE = 0.1


class Renewer:
    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._keepers: dict[Hold, Keeper] = {}
        self.after_fork()
        fork.register(self)

    def after_fork(self) -> None:
        for hold, keeper in self._keepers.items():
            hold.after_fork()
            keeper.holds.clear()
        self._keepers = {}
        self._lock = threading.RLock()
        self._is_scheduling = False
        self._renewals = Renewals(self._nodes)
        # New leases, each with the time from which it needs a stream of revocations.
        self._new: deque[tuple[Hold, float]] = deque()
        self._unchecked: set[Keeper] = set()
        self._is_checking = False

    def add(self, hold: Hold, keeper: "Keeper") -> None:
        with self._lock:
            keeper.holds[hold.id], self._keepers[hold] = hold, keeper
            self._new.append((hold, now() + MAX_SLEEP_S))
            if not self._is_scheduling:
                background("keeper", self._schedule())
                self._is_scheduling = True

    def request_check(self, keeper: "Keeper") -> None:
        """Find out soon whether a run has ended."""
        self._unchecked.add(keeper)

    async def _schedule(self) -> None:
        try:
            while holds := self._live_holds():
                self._renew_due(holds)
                self._follow_revocations()
                wake_at = self._renewals.make_room()
                wake_at = min(wake_at, *(min(hold.renew_at, hold.deadline) for hold in holds))
                time.sleep(min(max(wake_at - now(), MIN_SLEEP_S), MAX_SLEEP_S))
        except RuntimeError:
            log.exception("failed to start a thread; the leases cannot be renewed")
            with self._lock:
                self._end_all("internal")
                self._renewals, self._is_checking = Renewals(self._nodes), False
                self._live_holds()

    def _end_all(self, reason: str) -> None:
        for hold in self._keepers.copy():
            hold.end(reason)

    def _live_holds(self) -> list[Hold]:
        """Drop the leases that have ended. If none is left, the scheduler must stop."""
        if self._nodes.closed:
            self._end_all("client_closed")
        for hold in self._keepers.copy():
            if hold.reason:
                self._keepers.pop(hold).remove(hold)

        with self._lock:
            if not self._keepers:
                self._is_scheduling = False
                self._new.clear()
                self._unchecked.clear()
            return list(self._keepers)

    def _renew_due(self, holds: list[Hold]) -> None:
        """Renew each lease that is due, with all others of its run that are due before its next renewal."""
        at = now()
        if not any(hold.renew_at <= at for hold in holds):
            return

        intervals_s: dict[Keeper, float] = {}
        for hold in holds:
            if hold.renew_at <= at + MAX_SLEEP_S and _is_nearly_due(hold, at):
                keeper = self._keepers[hold]
                intervals_s[keeper] = min(hold.interval_s, intervals_s.get(keeper, hold.interval_s))
        self._renewals.start(
            {
                keeper: [hold for hold in keeper.holds.copy().values() if hold.renew_at <= at + interval_s]
                for keeper, interval_s in intervals_s.items()
            }
        )

    def _follow_revocations(self) -> None:
        at = now()
        while self._new and self._new[0][1] <= at:
            if keeper := self._keepers.get(self._new.popleft()[0]):
                keeper.revocations.open()

        if self._unchecked and not self._is_checking:
            self._is_checking = True
            background("run-check", self._check_runs())

    async def _check_runs(self) -> None:
        try:
            for keeper in self._unchecked.copy():
                self._unchecked.discard(keeper)
                await keeper.check_run()
        finally:
            self._is_checking = False


def _is_nearly_due(hold: Hold, at: float) -> bool:
    # A retry is never early, because it would go to the node whose response is not yet overdue.
    is_retry = hold.renew_at != hold.sent + hold.interval_s
    return hold.renew_at <= at + (0 if is_retry else hold.interval_s * EARLY_SHARE)


_renewers: WeakValueDictionary[Nodes, Renewer] = WeakValueDictionary()


def renewer_of(nodes: Nodes) -> Renewer:
    return _renewers.get(nodes) or _renewers.setdefault(nodes, Renewer(nodes))
