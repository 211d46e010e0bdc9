"""Keeps the mark of an agent's request while a server reads a streamed response."""

from collections.abc import AsyncIterable, AsyncIterator, Iterable, Iterator

from .._database.marks import RequestMark, in_request


def marked_chunks(mark: RequestMark, body: Iterable[bytes]) -> Iterator[bytes]:
    chunks = iter(body)
    try:
        while True:
            with in_request(mark):
                chunk = next(chunks, None)
            if chunk is None:
                return
            yield chunk
    finally:
        mark.has_ended = True


async def marked_async_chunks(mark: RequestMark, body: AsyncIterable[bytes]) -> AsyncIterator[bytes]:
    chunks = aiter(body)
    try:
        while True:
            with in_request(mark):
                chunk = await anext(chunks, None)
            if chunk is None:
                return
            yield chunk
    finally:
        mark.has_ended = True
