"""Background work in a limited number of threads."""

import heapq
import itertools
import threading
from collections.abc import Awaitable, Callable

from . import fork
from .io import background
from .log import log

Work = Callable[[], Awaitable[object]]


class Workers:
    """Runs coroutines that use `BlockingIo`. A thread ends as soon as no work is queued.

    Unlike a `ThreadPoolExecutor`, this still works after a fork and after the main thread has ended.
    """

    def __init__(self, name: str, limit: int, *, daemon: bool = True) -> None:
        self._name, self._limit, self._daemon = name, limit, daemon
        self._serials = itertools.count()
        self.after_fork()
        fork.register(self)

    def after_fork(self) -> None:
        self._lock = threading.RLock()
        self._queue: list[tuple[float, int, Work]] = []
        self._threads = 0

    def submit(self, work: Work, deadline: float = 0) -> None:
        """Queue work. The earliest deadline starts first. Raise `RuntimeError` if no thread can run it."""
        with self._lock:
            heapq.heappush(self._queue, (deadline, next(self._serials), work))
            if self._threads >= self._limit:
                return
            self._threads += 1

        try:
            background(self._name, self._serve(), self._daemon)
        except RuntimeError:
            with self._lock:
                self._threads -= 1
                if self._queue and not self._threads:
                    self._queue.clear()
                    raise

    async def _serve(self) -> None:
        while work := self._next():
            try:
                await work()
            except Exception:
                log.exception("a %s has failed", self._name)

    def _next(self) -> Work | None:
        with self._lock:
            if self._queue:
                return heapq.heappop(self._queue)[2]
            self._threads -= 1
            return None
