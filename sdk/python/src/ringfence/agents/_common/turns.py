"""The order in which the calls of a job run, in threads and in event loops."""

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Iterable
from concurrent.futures import Future
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import TypeVar

import anyio

T = TypeVar("T")


@dataclass(eq=False)
class Turn:
    group: str | None
    peers: list["Turn"] = field(default_factory=list)
    """The turns that have overlapped with this one."""
    has_succeeded: bool = False
    ended: Future[None] = field(default_factory=Future)


class Turns:
    """A queue in which only neighbours of one group overlap.

    The cluster attributes a read by its time, and a foreign client's write to the one running step.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._queue: list[Turn] = []
        self._running: set[Turn] = set()

    @asynccontextmanager
    async def take(self, blocking: bool, group: str | None = None) -> AsyncIterator[Turn]:
        turn = Turn(group)
        # A waiter's cancellation must not cancel the future for the others.
        turn.ended.set_running_or_notify_cancel()
        with self._lock:
            blockers = [each for each in self._queue if group is None or each.group != group]
            self._queue.append(turn)

        try:
            await wait_for(blockers, blocking)
            self._start(turn)
            yield turn
            turn.has_succeeded = True
        finally:
            with self._lock:
                self._queue.remove(turn)
                self._running.discard(turn)
            turn.ended.set_result(None)

    def _start(self, turn: Turn) -> None:
        with self._lock:
            for peer in self._running:
                peer.peers.append(turn)
                turn.peers.append(peer)
            self._running.add(turn)


async def wait_for(turns: Iterable[Turn], blocking: bool) -> None:
    for turn in turns:
        if blocking:
            turn.ended.result()
        else:
            await asyncio.wrap_future(turn.ended)


async def to_completion(work: Awaitable[T]) -> T:
    """Hold back a cancellation until work in a thread has ended, because it would not stop that thread."""
    task = asyncio.ensure_future(work)
    cancellation = None
    with anyio.CancelScope(shield=True):
        while not task.done():
            try:
                await asyncio.wait([task])
            except asyncio.CancelledError as error:
                cancellation = error

    if cancellation:
        raise cancellation from task.exception()
    return task.result()
