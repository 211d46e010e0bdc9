"""HTTP/1.1 for calls to a node, directly or through a reverse proxy. httptools parses the responses.

A general client library spends several times as much CPU time on a request as all the rest of this SDK.
"""

import re
from typing import NamedTuple

import httpx
from httptools import HttpParserCallbackError, HttpParserError, HttpParserUpgrade, HttpResponseParser

from .deadline import Deadline
from .sockets import Socket

MAX_HEAD_BYTES = 100 << 10
# A path of these characters needs no escapes.
PLAIN_PATH = re.compile(r"[\w/:@+%?=&~.-]*", re.ASCII)


class Origin(NamedTuple):
    url: str
    host: str
    port: int
    is_tls: bool
    authority: str
    prefix: str
    """The path under which a reverse proxy serves the node."""

    @classmethod
    def parse(cls, text: str) -> "Origin":
        url = httpx.URL(text)
        is_tls = url.scheme == "https"
        port = (443 if is_tls else 80) if url.port is None else url.port
        prefix = url.raw_path.decode().rstrip("/")
        return cls(text, url.raw_host.decode(), port, is_tls, url.netloc.decode(), prefix)


def encode_request(origin: Origin, method: str, path: str, fields: dict[str, str], body: bytes) -> bytes:
    """The method and the fields must be valid, and the names of the fields in lower case."""
    if PLAIN_PATH.fullmatch(path) and "/." not in path:
        target = origin.prefix + path
    else:
        target = httpx.URL(origin.url + path).raw_path.decode()

    head = f"{method} {target} HTTP/1.1\r\n"
    if "host" not in fields:
        head += f"host: {origin.authority}\r\n"
    # Without this header, a proxy may choose any compression.
    head += "accept-encoding: identity\r\n"
    for name, value in fields.items():
        head += f"{name}: {value}\r\n"
    if body or method in ("POST", "PUT", "PATCH"):
        head += f"content-length: {len(body)}\r\n"
    return f"{head}\r\n".encode() + body


class _SurplusResponse(Exception):
    """Stops the parser, which would append the body of a further response."""


class Response:
    """Reads one response. One that is malformed or cut short raises `ConnectionError`."""

    status = 0
    is_reusable = False
    """Whether the connection can carry another request. Surplus bytes would pass for its response."""
    _is_complete = False

    def __init__(self, socket: Socket, method: str, deadline: Deadline) -> None:
        self.socket, self.deadline = socket, deadline
        self._method = method
        self._fields: dict[bytes, bytes] = {}
        self._parts: list[bytes] = []
        # The parser calls the members that start with `on_`. Built-in methods cost the least.
        self.on_header, self.on_body = self._fields.__setitem__, self._parts.append
        self._parser = HttpResponseParser(self)

    def header(self, name: str) -> str:
        """Return a value in lower case, or an empty one. `name` must be in lower case too."""
        values = (value for field, value in self._fields.items() if field.lower() == name.encode())
        return next(values, b"").decode("latin-1").strip().lower()

    async def read_head(self) -> None:
        size = 0
        while not self.status:
            if size > MAX_HEAD_BYTES:
                raise _malformed("its head is too long")
            data = await self.socket.receive(self.deadline)
            size += len(data)
            self._feed(data)

    async def read_body(self) -> bytes:
        while not self._is_complete:
            self._feed(await self.socket.receive(self.deadline))
        return b"".join(self._parts)

    async def read_part(self) -> bytes:
        """Return the next bytes of the body as they arrive, or none at its end."""
        while not (self._parts or self._is_complete):
            self._feed(await self.socket.receive(self.deadline))
        part = b"".join(self._parts)
        self._parts.clear()
        return part

    def _feed(self, data: bytes) -> None:
        if not data:
            self._on_close()
            return

        try:
            self._parser.feed_data(data)
        except (HttpParserError, HttpParserUpgrade) as error:
            self.is_reusable = False
            # The parser wraps what a signal handler raises during a callback, such as `KeyboardInterrupt`.
            cause = error.__context__ if isinstance(error, HttpParserCallbackError) else None
            if cause and not isinstance(cause, _SurplusResponse):
                raise cause from None
            if not self._is_complete:
                raise _malformed(str(error)) from None

        if self._method == "HEAD" and self.status:
            # The parser has no option for a response without a body.
            self._parts.clear()
            self._is_complete, self.is_reusable = True, False
        if self._is_complete:
            # The parser refers to this object, and the cycle would be left to the garbage collector.
            del self._parser

    def _on_close(self) -> None:
        if not self.status or self.header("content-length") or self.header("transfer-encoding"):
            raise ConnectionError("the connection was closed before the end of the response")
        self._is_complete = True

    def on_message_begin(self) -> None:
        if self._is_complete:
            raise _SurplusResponse

    def on_headers_complete(self) -> None:
        # Informational responses precede the final one.
        if (status := self._parser.get_status_code()) >= 200:
            self.status = status
        else:
            self._fields.clear()

    def on_message_complete(self) -> None:
        if self.status:
            self._is_complete, self.is_reusable = True, self._parser.should_keep_alive()


def _malformed(problem: str) -> ConnectionError:
    return ConnectionError(f"the response is not valid HTTP/1.1: {problem}")
