"""Lets one coroutine serve synchronous and asynchronous drivers. On a synchronous one, it never suspends."""

import inspect
from collections.abc import Coroutine
from contextlib import AbstractAsyncContextManager
from typing import Any, TypeVar

T = TypeVar("T")


def run_blocking(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends, without an event loop."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    coroutine.close()
    raise TypeError("a synchronous write tried to await; use an async connection and `execute_async`")


async def resolved(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


def entered(context: Any) -> AbstractAsyncContextManager[Any]:
    """Adapt a synchronous or asynchronous context manager to `async with`."""
    return context if hasattr(context, "__aenter__") else _Synchronous(context)


class _Synchronous:
    def __init__(self, context: Any) -> None:
        self._context = context

    async def __aenter__(self) -> Any:
        return self._context.__enter__()

    async def __aexit__(self, *error: object) -> Any:
        return self._context.__exit__(*error)
