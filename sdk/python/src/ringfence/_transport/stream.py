"""Event streams that continue on another node."""

import json
import math
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Generic, TypeVar

from typing_extensions import Self

from .._common import fork
from .._common.dual import block
from .._common.log import log
from .._common.time import now
from .._common.types import Json
from ..errors import Error
from .deadline import Deadline
from .events import Message, MessageParser
from .http import Response
from .session import SEND_TIMEOUT_S, Call, Session, backoff_s, is_transient, response_error

T = TypeVar("T")

FENCES = "/v1/fences?withdrawals=true&policy=true"
REVOCATIONS = "/v1/revocations"
# Nodes send a message every 15 s.
SILENCE_S = 40


@dataclass(frozen=True)
class Batch:
    """All events after the previous batch, up to and including `revision`.

    Attributes:
        events: The events, in order. There may be none.
        revision: The position to pass as `after` in order to continue after this batch.
    """

    events: list[Json]
    revision: str | None


class Subscription:
    """Reads whole revisions, so that a reconnect neither skips nor repeats an event."""

    def __init__(
        self,
        session: Session,
        path: str,
        after: str | None = None,
        on_connect: Callable[[], None] = lambda: None,
    ) -> None:
        self._session, self._path, self._after = session, path, after
        self._on_connect = on_connect
        self._node = session.nodes.preferred
        self._response: Response | None = None
        self._parser = MessageParser()
        self.closed = False
        fork.register(self)

    def after_fork(self) -> None:
        self.closed, self._response = True, None

    def close(self) -> None:
        """Make `read` return. Only a shutdown interrupts a read in another thread."""
        self.closed = True
        self._session.nodes.on_close.discard(self.close)
        if response := self._response:
            response.socket.shut_down()

    def disconnect(self) -> None:
        """Only the reader may call this: a reader whose socket is closed may not wake up."""
        response, self._response = self._response, None
        if response:
            response.socket.close()

    async def read(self, deadline: float = math.inf) -> Batch | None:
        """Return the next batch, or `None` once closed."""
        failures = compacted = 0
        count = len(self._session.nodes.urls)
        while not self.closed:
            token = self._session.token
            try:
                return await self._read_batch()
            except Error as raised:
                error = raised
            if self.closed:
                break
            if await self._session.replace_token(error, token):
                continue
            failures += 1
            compacted += error.code == "revision_compacted"
            if compacted >= count:
                if self._path != FENCES:
                    raise error
                self._after, compacted = None, 0
            elif now() >= deadline or not (is_transient(error) or error.status in (410, 500)):
                raise error
            log.debug("reconnecting %s: %s", self._path, error)
            self._node = (self._node + 1) % count
            await self._session.io.sleep(backoff_s(failures, error))
        self.disconnect()
        return None

    async def _read_batch(self) -> Batch:
        try:
            response = self._response or await self._connect()
            events: list[Json] = []
            while True:
                data, revision = await self._read_message(response)
                events += data
                if revision or self._path == REVOCATIONS:
                    self._after = revision
                    return Batch(events, revision)
        except BaseException as cause:
            self.disconnect()
            if isinstance(cause, OSError):
                raise self._session.network_error(self._node, cause) from None
            raise

    async def _connect(self) -> Response:
        session = self._session
        session.nodes.on_close.add(self.close)
        position = {"Last-Event-ID": self._after} if self._after else {}
        call = Call("GET", self._path, headers={"Ringfence-Heartbeats": "1", **position})
        request = session.build(call, self._node, min(session.nodes.timeout_s, SEND_TIMEOUT_S))
        self._response = response = await session.nodes.pool(session.blocking).open_stream(request)
        if not response.header("content-type").startswith("text/event-stream"):
            raise response_error(response.status, await response.read_body())

        response.deadline, self._parser = Deadline(_idle_timeout_s(response), math.inf), MessageParser()
        self._on_connect()
        return response

    async def _read_message(self, response: Response) -> Message:
        try:
            while not (message := self._parser.next_message()):
                if self.closed or not (part := await response.read_part()):
                    raise ConnectionError("the stream ended")
                self._parser.feed(part)
        except (UnicodeDecodeError, json.JSONDecodeError) as cause:
            raise Error(f"invalid message in {self._path}: {cause}", code="invalid_response") from None
        return message


def _idle_timeout_s(response: Response) -> float:
    """Return the silence after which to leave a node. Only one that sends heartbeats states it."""
    stated_ms = response.header("ringfence-idle-timeout-ms")
    return int(stated_ms) / 1000 if stated_ms.isdecimal() and int(stated_ms) else SILENCE_S


class _Stream(Generic[T]):
    def __init__(
        self, session: Session, path: str, after: str | None, items: Callable[[Batch], Iterable[T]]
    ) -> None:
        self._subscription = Subscription(session, path, after)
        self._timeout_s = session.nodes.timeout_s
        self._items = items
        self._pending: deque[T] = deque()
        self._previous = self._latest = after
        self._opened = False

    @property
    def revision(self) -> str | None:
        """The last revision whose events have all been returned."""
        return self._previous if self._pending else self._latest

    def close(self) -> None:
        """End the iteration. Any thread or task can call this."""
        self._subscription.close()

    async def _fill(self) -> None:
        try:
            batch = await self._subscription.read(math.inf if self._opened else now() + self._timeout_s)
        except Error:
            self.close()
            raise
        self._opened = True
        if batch:
            self._pending.extend(self._items(batch))
            self._previous, self._latest = self._latest, batch.revision

    async def _open(self) -> None:
        # A stream that reconnects has its starting point already, and may be silent at first.
        if self._latest is None:
            await self._fill()

    async def _next(self) -> T:
        while not self._subscription.closed:
            if self._pending:
                return self._pending.popleft()
            await self._fill()
        self._finish()
        raise StopAsyncIteration

    def _finish(self) -> None:
        self.close()
        self._subscription.disconnect()


class Stream(_Stream[T]):
    """An iterator of events. It includes all that happen after its `with` block is entered.

    If its node fails, it continues on another one without skipping or repeating an event.
    """

    def __enter__(self) -> Self:
        block(self._open())
        return self

    def __exit__(self, *_: object) -> None:
        self._finish()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        try:
            return block(self._next())
        except StopAsyncIteration:
            raise StopIteration from None


class AsyncStream(_Stream[T]):
    """A `Stream` for asyncio. Cancelling a read loses no event."""

    async def __aenter__(self) -> Self:
        await self._open()
        return self

    async def __aexit__(self, *_: object) -> None:
        self._finish()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        return await self._next()
