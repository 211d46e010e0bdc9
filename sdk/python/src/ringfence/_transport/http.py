"""The part of HTTP/1.1 that calls to a node need, directly or through a reverse proxy.

A general client library spends several times as much CPU time on a request as all the rest of this SDK.
"""

import re
from typing import NamedTuple

import httpx

from .sockets import Socket

MAX_HEAD_BYTES = 100 << 10
# A path of these characters needs no escapes.
PLAIN_PATH = re.compile(r"[\w/:@+%?=&~.-]*", re.ASCII)
STATUS_LINE = re.compile(rb"http/1\.([01]) ([1-5]\d\d)(?: |\r\n)")
FRAMING_FIELD = re.compile(rb"\n(content-length|transfer-encoding|connection):[ \t]*([^\r]*)")
CHUNK_SIZE = re.compile(rb"([0-9a-fA-F]{1,16})[ \t]*(?:;[^\r]*)?\r\n")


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
    for name, value in fields.items():
        head += f"{name}: {value}\r\n"
    if body or method in ("POST", "PUT", "PATCH"):
        head += f"content-length: {len(body)}\r\n"
    return f"{head}\r\n".encode() + body


class Response:
    """Reads one response. One that is malformed or cut short raises `ConnectionError`."""

    status = 0
    _head = _buffer = b""
    _is_chunked = _is_persistent = _is_in_chunk = _is_complete = False
    _left: int | None = 0
    """The unread bytes of the body or of its current chunk. `None` if it ends with the connection."""

    def __init__(self, socket: Socket, timeout_s: float) -> None:
        self.socket = socket
        self.timeout_s = timeout_s
        """The longest silence."""

    @property
    def is_reusable(self) -> bool:
        """Whether the connection can carry another request. Surplus bytes would pass for its response."""
        return self._is_complete and self._is_persistent and not self._buffer

    def header(self, name: str) -> str:
        """Return a value in lower case, or an empty one. `name` must be in lower case too."""
        value = self._head.partition(f"\n{name}:".encode())[2].partition(b"\r")[0]
        return value.strip().decode("latin-1")

    async def read_head(self, method: str) -> None:
        # Informational responses precede the final one.
        while self.status < 200:
            self._head = (await self._read_until(b"\r\n\r\n")).lower()
            if not (line := STATUS_LINE.match(self._head)):
                raise _malformed("status line")
            self.status, self._is_persistent = int(line[2]), line[1] == b"1"

        length = None
        for name, padded in FRAMING_FIELD.findall(self._head):
            value = padded.rstrip()
            if name == b"connection":
                self._is_persistent &= b"close" not in value
            elif name == b"content-length":
                if not value.isdigit() or len(value) > 18 or length not in (None, int(value)):
                    raise _malformed("Content-Length")
                length = int(value)
            elif value == b"chunked":
                self._is_chunked = True
            else:
                raise _malformed("Transfer-Encoding")

        if method == "HEAD" or self.status in (204, 304):
            self._is_chunked = False
        elif not self._is_chunked:
            self._left = length

    async def read_body(self) -> bytes:
        # Usually, all of it has arrived with the head.
        if self._left == len(self._buffer) and not self._is_chunked:
            body, self._buffer, self._is_complete = self._buffer, b"", True
            return body

        parts = []
        while part := await self.read_part():
            parts.append(part)
        return b"".join(parts)

    async def read_part(self) -> bytes:
        """Return the next bytes of the body as they arrive, or none at its end."""
        if self._left is None:
            part, self._buffer = self._buffer, b""
            return part or await self.socket.receive(self.timeout_s)

        if not self._left and self._is_chunked:
            await self._start_chunk()
        if not self._left:
            self._is_complete = True
            return b""

        data = self._buffer or await self._receive()
        part, self._buffer = data[: self._left], data[self._left :]
        self._left -= len(part)
        return part

    async def _start_chunk(self) -> None:
        if self._is_in_chunk and await self._read_until(b"\r\n") != b"\r\n":
            raise _malformed("chunk")
        if not (size := CHUNK_SIZE.fullmatch(await self._read_until(b"\r\n"))):
            raise _malformed("chunk size")
        self._left, self._is_in_chunk = int(size[1], 16), True

        # The last chunk is empty, and can have trailer fields.
        if not self._left:
            self._is_chunked = False
            while await self._read_until(b"\r\n") != b"\r\n":
                pass

    async def _read_until(self, end: bytes) -> bytes:
        data = self._buffer or await self._receive()
        while (found := data.find(end)) < 0:
            if len(data) > MAX_HEAD_BYTES:
                raise _malformed("head")
            data += await self._receive()
        self._buffer = data[found + len(end) :]
        return data[: found + len(end)]

    async def _receive(self) -> bytes:
        if data := await self.socket.receive(self.timeout_s):
            return data
        raise ConnectionError("the connection was closed before the end of the response")


def _malformed(part: str) -> ConnectionError:
    return ConnectionError(f"the response is not valid HTTP/1.1, because of its {part}")
