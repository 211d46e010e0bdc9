"""One interface to a TCP or TLS connection, for threads and for asyncio. Every failure is an `OSError`.

The blocking one takes no lock, so a `KeyboardInterrupt` at any point cannot hang a later request.
"""

import asyncio
import math
import select
import socket
import ssl
from contextlib import suppress
from typing import Any

from .deadline import LATE_S, Deadline

READ_BYTES = 16 << 10
BUFFER_BYTES = 64 << 10
# The time for one address of a host that has further ones, which may be of a family that works.
NEXT_ADDRESS_S = 1.0


class BlockingSocket:
    def __init__(self, connected: socket.socket) -> None:
        self._socket = connected

    @classmethod
    async def connect(
        cls, host: str, port: int, tls: ssl.SSLContext | None, deadline: Deadline
    ) -> "BlockingSocket":
        connected = socket.create_connection((host, port), deadline.next_wait_s())
        try:
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connected.settimeout(deadline.next_wait_s())
            return cls(tls.wrap_socket(connected, server_hostname=host) if tls else connected)
        except BaseException:
            connected.close()
            raise

    def send(self, data: bytes, deadline: Deadline) -> None:
        unsent = memoryview(data)
        try:
            # With `sendall`, the limit for a silence would apply to the whole of a large request.
            while unsent:
                self._set_timeout(deadline.next_wait_s())
                unsent = unsent[self._socket.send(unsent) :]
        except (ConnectionError, ssl.SSLError):
            # The peer may have sent its reason before it closed the connection, so the next read reports it.
            pass

    async def receive(self, deadline: Deadline) -> bytes:
        """Return the next bytes, or none once the peer has closed the connection."""
        self._set_timeout(deadline.next_wait_s())
        return self._socket.recv(READ_BYTES)

    def _set_timeout(self, timeout_s: float) -> None:
        # This is a system call, which lets other threads take the interpreter.
        if self._socket.gettimeout() != timeout_s:
            self._socket.settimeout(timeout_s)

    def is_idle(self, ask_system: bool) -> bool:
        """Return whether the connection is open and nothing has arrived."""
        return not (ask_system and _is_readable(self._socket))

    def shut_down(self) -> None:
        _shut_down(self._socket)

    def close(self) -> None:
        self._socket.close()


class AsyncSocket(asyncio.BufferedProtocol):
    """Only `shut_down` can be called from outside the event loop's thread."""

    _transport: asyncio.Transport
    _deadline: Deadline

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._space = memoryview(bytearray(READ_BYTES))
        self._received = b""
        self._is_closed = self._is_paused = False
        self._error: Exception | None = None
        self._waiter: asyncio.Future[None] | None = None
        # A timer for each request would cost a tenth of its CPU time, so one serves many.
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = self._started_at = self._due_at = 0.0
        self._unsent_before = 0
        self._was_late = False

    @classmethod
    async def connect(
        cls, host: str, port: int, tls: ssl.SSLContext | None, deadline: Deadline
    ) -> "AsyncSocket":
        *others, last = await _addresses_of(host, port, deadline)
        for address in others:
            # A failure of TLS would be the same at the next address.
            try:
                return await cls._connect(address, host, port, tls, deadline, NEXT_ADDRESS_S)
            except ssl.SSLError:
                raise
            except OSError:
                continue
        return await cls._connect(last, host, port, tls, deadline, math.inf)

    @classmethod
    async def _connect(
        cls,
        address: str,
        host: str,
        port: int,
        tls: ssl.SSLContext | None,
        deadline: Deadline,
        limit_s: float,
    ) -> "AsyncSocket":
        loop, name = asyncio.get_running_loop(), host if tls else None
        connecting = loop.create_task(
            loop.create_connection(cls, address, port, ssl=tls, server_hostname=name)
        )
        try:
            await _wait_for(connecting, deadline, limit_s)
        except BaseException:
            if connecting.done() and not connecting.cancelled() and not connecting.exception():
                connecting.result()[1].close()
            raise
        return connecting.result()[1]

    def send(self, data: bytes, deadline: Deadline) -> None:
        if not (self._is_closed or self._transport.is_closing()):
            self._transport.write(data)
            self._unsent_before = self._unsent_bytes() if len(data) > BUFFER_BYTES else 0

    async def receive(self, deadline: Deadline) -> bytes:
        """Return the next bytes, or none once the peer has closed the connection."""
        if not (self._received or self._is_closed):
            self._deadline, self._was_late = deadline, False
            self._start_timeout()
            self._waiter = self._loop.create_future()
            try:
                await self._waiter
            finally:
                self._waiter = None
            self._excuse_blocked_loop()

        data, self._received = self._received, b""
        if self._error and not data:
            raise self._error
        if self._is_paused and not self._is_closed:
            self._is_paused = False
            with suppress(AttributeError):  # See `_unsent_bytes`.
                self._transport.resume_reading()
        return data

    def _start_timeout(self) -> None:
        self._started_at = self._loop.time()
        self._due_at = self._started_at + self._deadline.next_wait_s()
        if not self._timer or self._timer_at > self._due_at:
            self._set_timer()

    def _set_timer(self) -> None:
        if self._timer:
            self._timer.cancel()
        self._timer, self._timer_at = self._loop.call_at(self._due_at, self._on_timer), self._due_at

    def _on_timer(self) -> None:
        self._timer = None
        if not self._waiter or self._waiter.done():
            return

        if self._loop.time() < self._due_at:
            self._set_timer()
            return
        try:
            self._wait_longer()
        except TimeoutError as error:
            self._waiter.set_exception(error)

    def _wait_longer(self) -> None:
        """Start another timeout if the silence is not the node's fault, and otherwise raise."""
        is_late = self._excuse_blocked_loop()
        if (unsent := self._unsent_bytes()) < self._unsent_before:
            # A large request is still leaving.
            self._unsent_before = unsent
        elif is_late and not self._was_late:
            # The loop may have had no chance to send the request.
            self._was_late = True
        else:
            raise TimeoutError("timed out")
        self._start_timeout()

    def _excuse_blocked_loop(self) -> bool:
        """Return whether the loop was blocked beyond the end of this wait, which then does not count."""
        at = self._loop.time()
        if is_late := at > self._due_at + LATE_S:
            self._deadline.extend(at - self._started_at)
        return is_late

    def _unsent_bytes(self) -> int:
        try:
            return self._transport.get_write_buffer_size()
        except AttributeError:
            # Python 3.10 tears a TLS transport down one turn before it reports the loss.
            return 0

    def _wake(self) -> None:
        if self._waiter and not self._waiter.done():
            self._waiter.set_result(None)

    def is_idle(self, ask_system: bool) -> bool:
        if self._received or self._is_closed:
            return False
        # The event loop may not have run since the connection was last used.
        return not (ask_system and _is_readable(self._transport.get_extra_info("socket")))

    def shut_down(self) -> None:
        # The transport is torn down in the loop's thread, possibly at this moment.
        with suppress(AttributeError):
            if not self._is_closed:
                _shut_down(self._transport.get_extra_info("socket"))

    def close(self) -> None:
        self._is_closed = True
        with suppress(RuntimeError):  # The loop has closed.
            if self._timer:
                self._timer.cancel()
            self._transport.abort()

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._space

    def buffer_updated(self, nbytes: int) -> None:
        self._received += self._space[:nbytes]
        # A stream that nobody reads must not fill the memory.
        if len(self._received) > BUFFER_BYTES and not (self._waiter or self._is_paused):
            self._is_paused = True
            self._transport.pause_reading()
        self._wake()

    def eof_received(self) -> None:
        self._is_closed = True
        self._wake()

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_closed = True
        self._error = exc if exc is None or isinstance(exc, OSError) else ConnectionError(exc)
        self._wake()


Socket = BlockingSocket | AsyncSocket


async def _addresses_of(host: str, port: int, deadline: Deadline) -> list[str]:
    # A lookup needs a thread of the loop's executor, which may be busy.
    with suppress(OSError):
        socket.inet_pton(socket.AF_INET6 if ":" in host else socket.AF_INET, host)
        return [host]

    lookup = asyncio.ensure_future(
        asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    )
    await _wait_for(lookup, deadline)
    return [str(address[0]) for *_, address in lookup.result()]


async def _wait_for(work: "asyncio.Future[Any]", deadline: Deadline, limit_s: float = math.inf) -> None:
    """Unlike `asyncio.wait_for`, this never cancels the calling task, which may not permit that."""
    loop = asyncio.get_running_loop()
    try:
        started_at, timeout_s = loop.time(), min(deadline.next_wait_s(), limit_s)
        await asyncio.wait([work], timeout=timeout_s)
        if (elapsed_s := loop.time() - started_at) >= timeout_s + LATE_S:
            deadline.extend(elapsed_s)
            await asyncio.wait([work], timeout=timeout_s)
        if not work.done():
            raise TimeoutError("timed out")
        if work.cancelled():
            raise ConnectionError("the event loop has cancelled its tasks")
    finally:
        if not work.cancel() and not work.cancelled():
            work.exception()  # Otherwise, asyncio logs it if the caller is cancelled.


def _is_readable(connected: Any) -> bool:
    if not connected or connected.fileno() < 0:
        return True
    # Windows and eventlet lack `poll`, and elsewhere `select` rejects descriptors above 1023.
    if not hasattr(select, "poll"):
        return bool(select.select([connected], [], [], 0)[0])
    poll = select.poll()
    poll.register(connected.fileno(), select.POLLIN)
    return bool(poll.poll(0))


def _shut_down(shared: Any) -> None:
    """End a read in another thread, which closing the socket would not do."""
    # uvloop's socket has no `shutdown`, and a TLS socket's takes its state from the reader.
    with (
        suppress(OSError, ValueError),
        socket.fromfd(shared.fileno(), shared.family, socket.SOCK_STREAM) as duplicate,
    ):
        duplicate.shutdown(socket.SHUT_RDWR)
