"""The responses that guards and operations have stored for a job's writes."""

import base64
from contextlib import suppress
from typing import NamedTuple

import httpx

from .._common.types import Json
from .._transport.session import Session
from ..errors import Forbidden, Gone, NotFound
from .records import Entry
from .routing import Routing


class Stored(NamedTuple):
    response: httpx.Response
    has_body: bool
    """If not, a guard has kept only its own headers."""


async def stored_responses(
    session: Session, routing: Routing, entries: list[Entry]
) -> dict[int, httpx.Response]:
    """Return the responses that are still available, by the entry's number."""
    stored = await stored_outcomes(session, routing, entries)
    return {number: each.response for number, each in stored.items() if each.has_body}


async def stored_outcomes(session: Session, routing: Routing, entries: list[Entry]) -> dict[int, Stored]:
    responses = {}
    for entry, record, *_ in await routing.find(session, entries, responses=True):
        if record:
            headers = [(name, value) for name, value in record.headers or ()]
            response = response_of(entry, record.status or 200, headers, base64.b64decode(record.body or ""))
            responses[entry.number] = Stored(response, bool(record.status) and record.body is not None)

    for entry in (each for each in entries if each.operation):
        with suppress(NotFound, Gone, Forbidden):
            operation = await session.get(f"/v1/operations/{entry.operation}")
            if result := _gateway_response(entry, operation.get("result") or {}):
                responses[entry.number] = Stored(result, has_body=True)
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
