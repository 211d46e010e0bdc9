"""Lets a streamed request body be compared and resent, without holding it in memory."""

import hashlib
import io
import re
import tempfile
import weakref
from collections.abc import AsyncIterator, Iterable, Iterator
from typing import Any

from .json_rpc import without_ids

MAX_MEMORY_BYTES = 1 << 20
CHUNK_BYTES = 64 << 10
_KEPT = "ringfence_body"


class _FileBody:
    """The rest of a file, or else a temporary file. Each iteration starts at the same position."""

    def __init__(self, file: Any = None) -> None:
        if file is None:
            file = tempfile.SpooledTemporaryFile(MAX_MEMORY_BYTES)  # noqa: SIM115 (it lasts for every resend)
            weakref.finalize(self, file.close)
        self._file, self._start = file, file.tell()
        self._size: int = file.seek(0, io.SEEK_END) - self._start

    def append(self, chunk: bytes | str) -> None:
        self._size += self._file.write(chunk.encode() if isinstance(chunk, str) else chunk)

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[bytes]:
        self._file.seek(self._start)
        return _read_chunks(self._file)


class _AsyncBody:
    def __init__(self, body: _FileBody) -> None:
        self._body = body

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for chunk in self._body:
            yield chunk


def _read_chunks(file: Any) -> Iterator[bytes]:
    while chunk := file.read(CHUNK_BYTES):
        yield chunk


def _file_body(source: Any, chunks: Iterable[bytes]) -> _FileBody:
    if isinstance(source, io.BufferedIOBase | io.RawIOBase) and source.seekable():
        return _FileBody(source)
    body = _FileBody()
    for chunk in chunks:
        body.append(chunk)
    return body


def _repeatable_chunks(request: Any) -> Iterable[bytes] | None:
    """Return the body of an httpx request, if reading it does not use it up."""
    stream, body = request.extensions.get(_KEPT, (None, None))
    if stream is request.stream:
        chunks: Iterable[bytes] = iter(body)
        return chunks
    # httpx rewinds the files of a form, and knows its length only if they have one.
    kind, length = type(request.stream).__name__, int(request.headers.get("Content-Length", 0))
    is_repeatable = kind == "ByteStream" or (kind == "MultipartStream" and length > MAX_MEMORY_BYTES)
    return iter(request.stream) if is_repeatable else None


def _replace_stream(request: Any, body: _FileBody, content: object) -> None:
    # httpx and httpx2 each accept only their own stream classes.
    is_small = len(body) <= MAX_MEMORY_BYTES
    request.stream = type(request)(
        "POST", request.url, content=b"".join(body) if is_small else content
    ).stream
    if is_small:
        request.read()
    else:
        request.extensions[_KEPT] = request.stream, body


def is_repeatable(request: Any) -> bool:
    if hasattr(request, "stream"):
        return _repeatable_chunks(request) is not None
    return isinstance(request.body, bytes | bytearray | memoryview | str | _FileBody | None)


def keep_body(request: Any) -> None:
    """Make the body of a blocking request repeatable."""
    if not hasattr(request, "stream"):
        _keep_prepared_body(request)
    elif _repeatable_chunks(request) is None:
        body = _file_body(getattr(request.stream, "_stream", None), request.stream)
        _replace_stream(request, body, body)


async def keep_async_body(request: Any) -> None:
    if _repeatable_chunks(request) is None:
        body = _FileBody()
        async for chunk in request.stream:
            body.append(chunk)
        _replace_stream(request, body, _AsyncBody(body))


def _keep_prepared_body(request: Any) -> None:
    source = request.body
    if is_repeatable(request):
        return
    body = _file_body(source, _read_chunks(source) if hasattr(source, "read") else source)
    request.body = body if len(body) > MAX_MEMORY_BYTES else b"".join(body)
    request.headers["Content-Length"] = str(len(body))
    request.headers.pop("Transfer-Encoding", None)
    # Otherwise a redirect would try to rewind the stream.
    request._body_position = None


def _chunks(request: Any) -> Iterable[bytes]:
    if hasattr(request, "stream"):
        return _repeatable_chunks(request) or [request.read()]
    if isinstance(body := request.body, _FileBody):
        return body
    return [body.encode() if isinstance(body, str) else bytes(body or b"")]


def body_in_memory(request: Any) -> bytes | None:
    """Return `None` for a file, a stream or a form of httpx."""
    if hasattr(request, "stream"):
        return b"".join(request.stream) if type(request.stream).__name__ == "ByteStream" else None
    is_in_memory = is_repeatable(request) and not isinstance(request.body, _FileBody)
    return b"".join(_chunks(request)) if is_in_memory else None


def body_digest(request: Any) -> str:
    """Return the digest of a repeatable body, without the boundary of a form or the ID of a JSON-RPC call."""
    match = re.search(r'boundary="?([^";]+)', str(request.headers.get("Content-Type")))
    boundary, digest, rest = match[1].encode() if match else b"", hashlib.sha256(), b""
    body = body_in_memory(request)
    for chunk in _chunks(request) if body is None else [without_ids(body)]:
        if boundary:
            # The end is held back, because a boundary can span two chunks.
            chunk = (rest + chunk).replace(boundary, b"")
            chunk, rest = chunk[: -len(boundary)], chunk[-len(boundary) :]
        digest.update(chunk)
    digest.update(rest)
    return digest.hexdigest()
