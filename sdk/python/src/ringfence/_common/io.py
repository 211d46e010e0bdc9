"""The primitives that differ between threads and asyncio."""

import asyncio
import contextvars
import inspect
import socket
import ssl
import threading
import time
from collections.abc import AsyncIterator, Callable, Collection, Coroutine
from concurrent import futures
from contextlib import aclosing, closing, suppress
from typing import Any, TypeVar

import httpx

from ..errors import ConfigurationError, InvalidRequest
from .dual import block
from .green import require_consistent_patches
from .signals import shielded

T = TypeVar("T")

MAX_IDLE_CONNECTIONS = 32
# A request that waits occupies a connection, and a renewal must never queue behind it.
LIMITS = httpx.Limits(
    max_connections=None, max_keepalive_connections=MAX_IDLE_CONNECTIONS, keepalive_expiry=30
)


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


def _is_event_stream(response: httpx.Response) -> bool:
    return str(response.headers.get("Content-Type")).startswith("text/event-stream")


def shut_down(stream: Any) -> None:
    """End a read of httpcore's `stream` in another thread, which closing its socket would not do."""
    with suppress(OSError, AttributeError, ValueError):
        shared = stream.get_extra_info("socket")
        # uvloop's socket has no `shutdown`, and a TLS socket's takes its state from the reader.
        with socket.fromfd(shared.fileno(), shared.family, socket.SOCK_STREAM) as duplicate:
            duplicate.shutdown(socket.SHUT_RDWR)


class _Connection:
    """A pool of one connection. httpx reveals a socket only when it connects, or once it has a response."""

    def __init__(self, tls: ssl.SSLContext) -> None:
        limits = httpx.Limits(max_connections=1, keepalive_expiry=LIMITS.keepalive_expiry)
        self.transport = httpx.HTTPTransport(verify=tls, limits=limits)
        self.stream: Any = None


class Abort:
    """Lets any thread close the connection of a blocking request, which then fails, as do later ones."""

    def __init__(self) -> None:
        self.is_set = False
        self._connection: _Connection | None = None
        self._lock = threading.Lock()

    def __call__(self) -> None:
        with self._lock:
            self.is_set = True
            if self._connection:
                shut_down(self._connection.stream)

    def send(self, connection: _Connection, request: httpx.Request) -> httpx.Response:
        def trace(event: str, info: dict[str, Any]) -> None:
            if event in ("connection.connect_tcp.complete", "connection.start_tls.complete"):
                connection.stream = info["return_value"]
            if event == "http11.send_request_headers.started" and self.is_set:
                self()

        self._connection, request.extensions["trace"] = connection, trace
        try:
            with closing(connection.transport.handle_request(request)) as response:
                response.read()
            return response
        finally:
            with self._lock:
                self._connection = None


class BlockingIo:
    def __init__(self, tls: ssl.SSLContext) -> None:
        self._tls = tls
        self._abortable: list[_Connection] = []
        self._is_closed = False
        self._transport = httpx.HTTPTransport(verify=tls, limits=LIMITS)
        # Only its reader may close a stream's socket: a reader whose socket is closed may not wake up.
        self._streams = httpx.HTTPTransport(verify=tls, limits=httpx.Limits(max_keepalive_connections=0))

    async def send(self, request: httpx.Request, stream: bool = False) -> httpx.Response:
        """Return the whole response, or with `stream`, leave the body of an event stream unread."""

        def exchange() -> httpx.Response:
            response = (self._streams if stream else self._transport).handle_request(request)
            if not (stream and _is_event_stream(response)):
                with closing(response):
                    response.read()
            return response

        require_consistent_patches()
        return shielded(exchange)

    def send_abortable(self, request: httpx.Request, abort: Abort) -> httpx.Response:
        """Return the whole response. Unlike `send`, this is not for the main thread."""
        require_consistent_patches()
        try:
            connection = self._abortable.pop()
        except IndexError:
            connection = _Connection(self._tls)

        try:
            return abort.send(connection, request)
        finally:
            if abort.is_set or self._is_closed or len(self._abortable) >= MAX_IDLE_CONNECTIONS:
                connection.transport.close()
            else:
                self._abortable.append(connection)

    async def chunks(self, response: httpx.Response) -> AsyncIterator[bytes]:
        for chunk in response.iter_bytes():
            yield chunk

    async def discard(self, response: httpx.Response) -> None:
        shielded(response.close)

    async def close(self) -> None:
        self._is_closed = True
        self._transport.close()
        idle, self._abortable = self._abortable, []
        for connection in idle:
            connection.transport.close()

    async def sleep(self, delay_s: float) -> None:
        time.sleep(max(delay_s, 0))

    async def disk(self, function: Callable[..., T], *args: Any) -> T:
        return function(*args)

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

    def spawn(self, work: Coroutine[Any, Any, None]) -> Any:
        # An executor rejects work once the main thread has ended, although other threads may go on.
        task: futures.Future[None] = futures.Future()

        def complete() -> None:
            try:
                task.set_result(block(work))
            except BaseException as error:
                task.set_exception(error)

        context = contextvars.copy_context()
        threading.Thread(target=context.run, args=(complete,), name="ringfence-job").start()
        return task

    async def finished(self, tasks: Collection[Any]) -> set[Any]:
        """Wait until at least one task has finished."""
        return futures.wait(tasks, return_when=futures.FIRST_COMPLETED).done

    async def stop(self, tasks: Collection[Any]) -> None:
        futures.wait(tasks)


class AsyncIo:
    def __init__(self, tls: ssl.SSLContext) -> None:
        self._tls = tls
        # A connection belongs to the event loop that opened it.
        self._transports: dict[asyncio.AbstractEventLoop, httpx.AsyncHTTPTransport] = {}

    async def send(self, request: httpx.Request, stream: bool = False) -> httpx.Response:
        loop = running_loop()
        if loop not in self._transports:
            for other in list(self._transports):
                if other.is_closed():
                    self._transports.pop(other, None)
            self._transports[loop] = httpx.AsyncHTTPTransport(verify=self._tls, limits=LIMITS)
        response = await self._transports[loop].handle_async_request(request)
        if not (stream and _is_event_stream(response)):
            async with aclosing(response):
                await response.aread()
        return response

    def chunks(self, response: httpx.Response) -> AsyncIterator[bytes]:
        return response.aiter_bytes()

    async def discard(self, response: httpx.Response) -> None:
        await response.aclose()

    async def close(self) -> None:
        if transport := self._transports.pop(running_loop(), None):
            await transport.aclose()

    async def sleep(self, delay_s: float) -> None:
        await asyncio.sleep(delay_s)

    async def disk(self, function: Callable[..., T], *args: Any) -> T:
        # Shielded, so that a cancellation cannot drop a result that is queued for writing.
        return await asyncio.shield(running_loop().run_in_executor(None, function, *args))

    async def call(self, function: Callable[..., Any], *args: Any) -> Any:
        result = function(*args)
        return await result if inspect.isawaitable(result) else result

    ask = call

    def spawn(self, work: Coroutine[Any, Any, None]) -> Any:
        return asyncio.create_task(work)

    async def finished(self, tasks: Collection[Any]) -> set[Any]:
        return (await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED))[0]

    async def stop(self, tasks: Collection[Any]) -> None:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


Io = BlockingIo | AsyncIo
