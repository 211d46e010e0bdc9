"""Requests to the cluster that a cancellation must not cut short."""

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import Any, TypeVar

from .session import Session

T = TypeVar("T")


async def uninterrupted(session: Session, work: Callable[[Session], Coroutine[Any, Any, T]]) -> T:
    """Run `work` with a blocking session, and hold back any cancellation until it has finished.

    A shielded task would not do: its caller would go on to end the run whose credential the work needs.
    """
    if session.blocking:
        return await work(session)
    blocking, results = replace(session, blocking=True), []

    async def keep_result() -> None:
        results.append(await work(blocking))

    future = asyncio.wrap_future(blocking.io.spawn(keep_result()))
    cancellation = None
    while not future.done():
        try:
            await asyncio.wait([future])
        except asyncio.CancelledError as error:
            cancellation = error
    if cancellation:
        raise cancellation from future.exception()
    future.result()
    return results[0]
