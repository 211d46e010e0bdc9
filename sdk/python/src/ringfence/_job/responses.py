"""The responses that guards and operations have stored for a job's writes."""

import base64
from contextlib import suppress

import httpx

from .._common.types import Json
from .._transport.session import Session
from ..errors import Forbidden, Gone, NotFound
from .records import Entry
from .routing import Routing


async def stored_responses(
    session: Session, routing: Routing, entries: list[Entry]
) -> dict[int, httpx.Response]:
    """Return the responses that are still available, by the entry's number."""
    responses = {}
    for entry, record, *_ in await routing.find(session, entries, responses=True):
        if record and record.status and record.body is not None:
            headers = [(name, value) for name, value in record.headers or ()]
            responses[entry.number] = response_of(
                entry, record.status, headers, base64.b64decode(record.body)
            )

    for entry in (each for each in entries if each.operation):
        with suppress(NotFound, Gone, Forbidden):
            operation = await session.get(f"/v1/operations/{entry.operation}")
            if response := _gateway_response(entry, operation.get("result") or {}):
                responses[entry.number] = response
    return responses


def _gateway_response(entry: Entry, result: Json) -> httpx.Response | None:
    stored = result.get("body")
    if not (result.get("status") and isinstance(stored, dict) and stored.keys() & {"text", "base64"}):
        return None
    headers = [
        (name, value)
        for name, values in stored.get("headers", {}).items()
        for value in (values if isinstance(values, list) else [values])
    ]
    body = stored["text"].encode() if "text" in stored else base64.b64decode(stored["base64"])
    return response_of(entry, result["status"], headers, body)


def response_of(entry: Entry, status: int, headers: list[tuple[str, str]], body: bytes) -> httpx.Response:
    # Without a request, `raise_for_status` would fail even for a success.
    method, _, url = str(entry.target).partition(" ")
    request = httpx.Request(method, url)
    return httpx.Response(status, headers=httpx.Headers(headers, "utf-8"), content=body, request=request)
