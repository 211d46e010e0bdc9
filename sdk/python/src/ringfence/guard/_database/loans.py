"""Lends the guard's connection to a handler that takes its connections from its own engine or pool.

A tool of an MCP server has no request on which to find a session, so only the context shows that it runs for
the write. A task that the handler starts shares that context. So one borrower has the connection at a time,
and only until the handler ends. Any other gets an ordinary connection, whose statements are tagged.
"""

import asyncio
import inspect
import threading
from abc import ABC, abstractmethod
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from contextvars import ContextVar
from typing import Any

import anyio

from ..._common.log import guard_log as log

# Half of the time for which a write's transaction may be idle by default.
_MAX_WAIT_S = 5
_POLL_S = 0.005

_LOAN: "ContextVar[Loan | None]" = ContextVar("ringfence_loan", default=None)


def current_loan() -> "Loan | None":
    loan = _LOAN.get()
    return loan if loan and not loan.has_ended else None


class Loan(ABC):
    """One write's connection. `source` is the engine or pool that it came from."""

    def __init__(self, source: Any, connection: Any) -> None:
        self.source, self.connection = source, connection
        self.is_lent = self.has_ended = False
        self.lock = threading.RLock()
        self._is_offered = True
        self._task: asyncio.Task[Any] | None = None

    def take(self) -> bool:
        """Return whether the caller is now the borrower. Never wait, because it may be the borrower too."""
        if self.is_lent:
            log.debug("the handler opens a second connection, which cannot change a protected row")
            return False
        with self.lock:
            if self.is_lent or not self._is_offered:
                return False
            self.is_lent, self._task = True, _current_task()
            return True

    async def wait_for_borrower(self) -> None:
        """Let a task that the handler has started finish its transaction. Call this in the event loop."""
        self._is_offered = False
        with anyio.move_on_after(_MAX_WAIT_S):
            while self.is_lent and self._task and not self._task.done() and self._task is not _current_task():
                await anyio.sleep(_POLL_S)

    async def __aenter__(self) -> "Loan":
        self._token = _LOAN.set(self)
        return self

    async def __aexit__(self, *_: object) -> None:
        _LOAN.reset(self._token)
        with self.lock:
            self._is_offered, self.has_ended = False, True
        if self.is_lent:
            await self._revoke()

    @abstractmethod
    async def _revoke(self) -> None:
        """Discard the work of a borrower that has not returned the connection, and fail its later calls."""


class Lender:
    """Supplies the connection of a write. This one has a handler's own connection or session."""

    def __init__(self, source: Any) -> None:
        self.source = source
        self.is_async = inspect.iscoroutinefunction(getattr(source, "commit", None))

    def connect(self) -> Any:
        """Return a context manager for the guard's connection."""
        return nullcontext(self.source)

    def lend(self, connection: Any) -> AbstractAsyncContextManager[object]:
        """Return a context manager within which the handler gets that connection."""
        return nullcontext()


def _current_task() -> asyncio.Task[Any] | None:
    with suppress(RuntimeError):
        return asyncio.current_task()
    return None
