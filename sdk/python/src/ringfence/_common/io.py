"""The primitives that differ between threads and asyncio, except for sockets."""

import asyncio
import inspect
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import closing
from typing import Any, TypeVar

from ..errors import ConfigurationError, InvalidRequest
from .dual import block

T = TypeVar("T")


def plain_result(result: T, advice: str) -> T:
    """Return what a user's function has returned, unless it is a coroutine whose work has not even begun."""
    if inspect.iscoroutine(result):
        result.close()
        raise InvalidRequest(f"a function returned a coroutine; {advice}")
    return result


def background(name: str, work: Coroutine[Any, Any, Any], daemon: bool = True) -> None:
    """Run a coroutine that uses `BlockingIo` in a new thread."""
    threading.Thread(target=block, args=(work,), name=f"ringfence-{name}", daemon=daemon).start()


def running_loop() -> asyncio.AbstractEventLoop:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        message = (
            "AsyncClient and `async` run-once functions need asyncio; under trio, use Client in a thread"
        )
        raise ConfigurationError(message) from None


def has_running_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


class BlockingIo:
    async def sleep(self, delay_s: float) -> None:
        time.sleep(max(delay_s, 0))

    async def call(self, function: Callable[..., Any], *args: Any) -> Any:
        """Call a user's function."""
        return plain_result(function(*args), "use `async def` and AsyncClient")

    async def ask(self, function: Callable[..., Any], *args: Any) -> Any:
        """Like `call`, but an `async def` runs too, unless it would have to wait in a blocked event loop."""
        result = function(*args)
        if not inspect.isawaitable(result):
            return result
        if not has_running_loop():
            with closing(asyncio.new_event_loop()) as loop:
                return loop.run_until_complete(result)

        steps = result.__await__()
        try:
            next(steps)
        except StopIteration as done:
            return done.value
        steps.close()
        raise InvalidRequest(
            "a function must wait, but a blocking call holds the event loop; use AsyncClient"
        )


class AsyncIo:
    async def sleep(self, delay_s: float) -> None:
        await asyncio.sleep(delay_s)

    async def call(self, function: Callable[..., Any], *args: Any) -> Any:
        result = function(*args)
        return await result if inspect.isawaitable(result) else result

    ask = call


Io = BlockingIo | AsyncIo
