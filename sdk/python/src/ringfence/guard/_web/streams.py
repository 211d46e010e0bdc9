"""Keeps the tag of an agent's request while a server reads a streamed response."""

from collections.abc import AsyncIterable, AsyncIterator, Iterable, Iterator

from .._database.tags import RequestTag, in_request


def tagged_chunks(tag: RequestTag, body: Iterable[bytes]) -> Iterator[bytes]:
    chunks = iter(body)
    try:
        while True:
            with in_request(tag):
                chunk = next(chunks, None)
            if chunk is None:
                return
            yield chunk
    finally:
        tag.has_ended = True


async def tagged_async_chunks(tag: RequestTag, body: AsyncIterable[bytes]) -> AsyncIterator[bytes]:
    chunks = aiter(body)
    try:
        while True:
            with in_request(tag):
                chunk = await anext(chunks, None)
            if chunk is None:
                return
            yield chunk
    finally:
        tag.has_ended = True
