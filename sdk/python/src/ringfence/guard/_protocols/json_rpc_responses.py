"""Reads the response to a JSON-RPC call, which is JSON or an event stream."""

import json
from collections.abc import Callable
from typing import Any

from ..._transport.events import MessageParser
from .._common.credentials import is_credential, is_credential_name
from .._common.messages import Response
from .._common.rejection import Json, Rejection


def _is_stream(response: Response) -> bool:
    return response.headers.get("content-type", "").lower().startswith("text/event-stream")


def _feed(parser: MessageParser, data: bytes) -> list[Any]:
    parser.feed(data)
    return [message for message, _ in iter(parser.next_message, None)]


def _messages(response: Response) -> list[Any]:
    return _feed(MessageParser(), response.body) if _is_stream(response) else [json.loads(response.body)]


def result_message(response: Response) -> Json:
    """Return the message that ends the call, or raise `ValueError`."""
    results = [each for each in _messages(response) if isinstance(each, dict) and "method" not in each]
    if not results:
        raise ValueError("the body has no JSON-RPC response")
    return results[-1]


def has_credential(response: Response) -> bool:
    return _has_credential(_messages(response))


def _has_credential(value: Any) -> bool:
    if isinstance(value, dict):
        names = (name for name in value if name != "progressToken")
        is_named = any(is_credential(name, value[name], is_credential_name) for name in names)
        return is_named or _has_credential([*value.values()])
    if isinstance(value, list):
        return any(map(_has_credential, value))

    # A tool's text content is often JSON.
    try:
        return isinstance(value, str) and value.lstrip()[:1] in "{[" and _has_credential(json.loads(value))
    except ValueError:
        return False


def with_id(identifier: object, response: Response) -> bytes:
    """Return the body of a replay. A client would ignore a response with the first request's ID."""
    try:
        text = json.dumps(result_message(response) | {"id": identifier}, separators=(",", ":"))
    except ValueError:
        return response.body  # A stored 4xx can have any body.
    return (f"event: message\ndata: {text}\n\n" if _is_stream(response) else text).encode()


def refusing_requests() -> Callable[[bytes], None]:
    """Return a check of a stream. The client sees it only after the commit, so it could never reply."""
    parser = MessageParser()

    def check(data: bytes) -> None:
        for message in _feed(parser, data):
            if isinstance(message, dict) and "method" in message and "id" in message:
                detail = (
                    f"the handler sent the request {message['method']} during a write, which cannot wait for "
                    "the client; the service's owner must take that input as an argument"
                )
                raise Rejection("forbidden", detail, field="operation")

    return check
