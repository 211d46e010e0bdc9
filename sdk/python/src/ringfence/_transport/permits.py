"""Limits on the number of requests in flight. Callers get their permits in the order of arrival."""

import asyncio
import threading
from abc import ABC, abstractmethod
from collections import OrderedDict, deque
from typing import Generic, TypeVar

from .._common.time import MAX_WAIT_S, now
from .deadline import LATE_S

G = TypeVar("G")

# A timer for each waiting request would cost a tenth of its CPU time, so one checks all of them this often.
SWEEP_S = 0.1


class _Permits(ABC, Generic[G]):
    """Has no lock, which a fork could leave held. Each operation of its collections is atomic."""

    def __init__(self, count: int) -> None:
        self._free = deque([None] * count)
        # The gates at which callers wait, with their deadlines. A caller whose gate is removed has a permit.
        self._gates: OrderedDict[G, float] = OrderedDict()

    def try_acquire(self) -> bool:
        if self._gates:
            return False
        try:
            self._free.pop()
        except IndexError:
            return False
        return True

    async def acquire(self, deadline: float) -> float:
        """Wait for a permit, or raise `TimeoutError`. Return the deadline, which a blocked loop postpones."""
        gate = self._new_gate()
        self._gates[gate] = deadline
        try:
            self._hand_out()
            deadline = await self._wait(gate, deadline)
        except BaseException:
            if self._gates.pop(gate, None) is None:
                self.release()
            raise

        if self._gates.pop(gate, None) is not None:
            raise TimeoutError
        return deadline

    def release(self) -> None:
        self._free.append(None)
        if self._gates:
            self._hand_out()

    def _hand_out(self) -> None:
        while self._gates and self._free:
            # Another thread can take the last permit or the last gate at any point.
            try:
                self._free.pop()
            except IndexError:
                return
            try:
                gate, _ = self._gates.popitem(last=False)
            except KeyError:
                self._free.append(None)
            else:
                self._open(gate)

    @abstractmethod
    def _new_gate(self) -> G: ...

    @abstractmethod
    def _open(self, gate: G) -> None: ...

    @abstractmethod
    async def _wait(self, gate: G, deadline: float) -> float: ...


class BlockingPermits(_Permits["threading.Lock"]):
    def _new_gate(self) -> "threading.Lock":
        gate = threading.Lock()
        gate.acquire()
        return gate

    def _open(self, gate: "threading.Lock") -> None:
        gate.release()

    async def _wait(self, gate: "threading.Lock", deadline: float) -> float:
        gate.acquire(timeout=min(max(deadline - now(), 0), MAX_WAIT_S))
        return deadline


class AsyncPermits(_Permits["asyncio.Future[None]"]):
    def __init__(self, count: int) -> None:
        super().__init__(count)
        self._loop = asyncio.get_running_loop()
        self._is_sweeping = False
        self._blocked_s = 0.0

    def _new_gate(self) -> "asyncio.Future[None]":
        return self._loop.create_future()

    def _open(self, gate: "asyncio.Future[None]") -> None:
        if not (gate.done() or self._loop.is_closed()):
            gate.set_result(None)

    async def _wait(self, gate: "asyncio.Future[None]", deadline: float) -> float:
        if not self._is_sweeping:
            self._schedule_sweep()
        blocked_before_s = self._blocked_s
        await gate
        return deadline + self._blocked_s - blocked_before_s

    def _schedule_sweep(self) -> None:
        self._is_sweeping = True
        self._loop.call_later(SWEEP_S, self._sweep, now() + SWEEP_S)

    def _sweep(self, due_at: float) -> None:
        at, self._is_sweeping = now(), False
        blocked_s = at - due_at if at - due_at > LATE_S else 0
        self._blocked_s += blocked_s
        for gate, deadline in list(self._gates.items()):
            if blocked_s:
                self._gates[gate] = deadline + blocked_s
            elif deadline <= at:
                self._open(gate)
        if self._gates:
            self._schedule_sweep()


Permits = BlockingPermits | AsyncPermits
