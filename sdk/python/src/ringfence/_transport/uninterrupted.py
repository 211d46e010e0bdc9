"""Requests to the cluster that a cancellation must not cut short."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from .session import Session

T = TypeVar("T")


class _UncancellableTask(asyncio.Task[T]):
    """A task that awaits this one gets its own cancellation only once this one has finished."""

    def cancel(self, msg: Any = None) -> bool:
        return False


async def uninterrupted(session: Session, work: Callable[[Session], Coroutine[Any, Any, T]]) -> T:
    """Run `work`, and hold back any cancellation until it has finished.

    A shielded task would not do: its caller would go on to end the run whose credential the work needs, and
    `asyncio.run` cancels all tasks when it ends.
    """
    if session.blocking:
        return await work(session)
    return await _UncancellableTask(work(session))
