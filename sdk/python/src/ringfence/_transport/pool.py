"""The connections to the nodes. Each carries one request at a time, so none waits behind a poll.

The application's calls need permits, which limit their connections. Renewals and shared polls need none, so
no call can delay them. The number of their threads limits them instead.
"""

import ssl
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from .deadline import Deadline
from .http import Origin, Response
from .permits import AsyncPermits, BlockingPermits, Permits
from .sockets import AsyncSocket, Socket

MAX_CALLS = 64
# Long polls leave room for other calls, such as the release for which they wait.
MAX_POLLS = 48
MAX_IDLE_CONNECTIONS = 128
MAX_IDLE_S = 30
# A connection that has responded this recently is used without a system call to check that it is open.
FRESH_S = 0.01


class NotSent(OSError):
    """No byte of the request was written. After any other `OSError`, it may have taken effect."""


class Request(NamedTuple):
    node: int
    method: str
    data: bytes
    timeout_s: float
    """The limit for connecting, and for each write."""
    read_timeout_s: float
    total_s: float
    """The limit for the whole request, up to the last byte of its response."""


class Abort:
    """Lets any thread close the connection of a blocking request, which then fails, as do later ones."""

    def __init__(self) -> None:
        self.is_set = False
        self._socket: Socket | None = None
        self._lock = threading.Lock()

    def __call__(self) -> None:
        with self._lock:
            self.is_set = True
            if self._socket:
                self._socket.shut_down()

    def follow(self, socket: Socket | None) -> None:
        with self._lock:
            self._socket = socket
            if socket and self.is_set:
                raise NotSent("the request was aborted")


class Pool:
    """Has no lock, which a fork or a signal could leave held. Each operation of a `deque` is atomic."""

    def __init__(self, kind: type[Socket], origins: list[Origin], tls: Callable[[], ssl.SSLContext]) -> None:
        self._kind, self._origins, self._tls = kind, origins, tls
        # For each node, with the time of their last use. The latest is on the right.
        self._idle: list[deque[tuple[Socket, float]]] = [deque() for _ in origins]
        self._is_closed = False
        permits: type[Permits] = AsyncPermits if kind is AsyncSocket else BlockingPermits
        self._calls, self._polls = permits(MAX_CALLS), permits(MAX_POLLS)

    def permits_for(self, is_poll: bool) -> tuple[Permits, ...]:
        """Return the permits that a call must hold during an exchange, in the order in which to get them."""
        # A signal could interrupt the main thread before it returns a permit. It needs only one connection.
        if self._kind is not AsyncSocket and threading.get_ident() == threading.main_thread().ident:
            return ()
        return (self._polls, self._calls) if is_poll else (self._calls,)

    async def exchange(self, request: Request, abort: Abort | None = None) -> tuple[int, bytes]:
        """Return the status and the body. An interruption closes the connection, which the node notices."""
        deadline = Deadline(request.timeout_s, request.total_s)
        if not (socket := self._take(request.node)):
            self._close_spare()
            socket = await self._connect(request, deadline)

        response = Response(socket, request.method, deadline)
        try:
            if abort:
                abort.follow(socket)
            socket.send(request.data, deadline)
            deadline.silence_s = request.read_timeout_s
            await response.read_head()
            return response.status, await response.read_body()
        finally:
            if abort:
                abort.follow(None)
            if response.is_reusable and not (abort and abort.is_set):
                self._keep(request.node, socket)
            else:
                socket.close()

    async def open_stream(self, request: Request) -> Response:
        """Return a response whose body is unread. Its new connection is for its reader to close."""
        deadline = Deadline(request.timeout_s, request.total_s)
        socket = await self._connect(request, deadline)
        try:
            socket.send(request.data, deadline)
            response = Response(socket, request.method, deadline)
            await response.read_head()
            return response
        except BaseException:
            socket.close()
            raise

    def close(self) -> None:
        """Close the idle connections now, and the others when their requests have ended."""
        self._is_closed = True
        for idle in self._idle:
            with suppress(IndexError):
                while True:
                    idle.pop()[0].close()

    def _close_spare(self) -> None:
        """Close an idle connection to another node, so that a failover does not multiply the connections."""
        for idle in self._idle:
            with suppress(IndexError):
                idle.popleft()[0].close()
                return

    async def _connect(self, request: Request, deadline: Deadline) -> Socket:
        origin = self._origins[request.node]
        try:
            tls = self._tls() if origin.is_tls else None
            return await self._kind.connect(origin.host, origin.port, tls, deadline)
        except (OSError, UnicodeError) as error:
            raise NotSent(str(error) or type(error).__name__) from error

    def _take(self, node: int) -> Socket | None:
        while True:
            try:
                socket, used_at = self._idle[node].pop()
            except IndexError:
                return None

            # On a connection that the node has closed, a request would be in doubt for no reason.
            idle_s = time.monotonic() - used_at
            if idle_s < MAX_IDLE_S and socket.is_idle(ask_system=idle_s >= FRESH_S):
                return socket
            socket.close()

    def _keep(self, node: int, socket: Socket) -> None:
        idle, at = self._idle[node], time.monotonic()
        idle.append((socket, at))
        try:
            if len(idle) > MAX_IDLE_CONNECTIONS or at - idle[0][1] >= MAX_IDLE_S:
                idle.popleft()[0].close()
        except IndexError:  # Other threads have taken all.
            pass
        if self._is_closed:
            self.close()
