"""The messages of JSON-RPC and MCP, as a client sees them."""

import json
from collections.abc import Mapping
from decimal import Decimal
from typing import Any

_MCP_READS = (
    *("initialize", "ping", "server/discover", "tools/list", "prompts/list", "prompts/get", "resources/list"),
    *("resources/read", "resources/templates/list", "resources/subscribe", "resources/unsubscribe"),
    *("subscriptions/listen", "completion/complete", "logging/setLevel"),
)


def messages_of(body: bytes) -> list[dict[str, Any]]:
    """Return the messages of a body, or none unless all of it is JSON-RPC."""
    try:
        # As floats, two long numbers could become equal.
        parsed = json.loads(body, parse_float=Decimal) if b'"jsonrpc"' in body else []
    except (ValueError, ArithmeticError, RecursionError):
        return []
    messages = parsed if isinstance(parsed, list) else [parsed]
    return messages if all(isinstance(it, dict) and it.get("jsonrpc") == "2.0" for it in messages) else []


def is_mcp_protocol_read(message: Mapping[str, Any]) -> bool:
    """Return whether a message of an MCP client belongs to the protocol itself, and changes nothing."""
    if isinstance(method := message.get("method"), str):
        return method in _MCP_READS or method.startswith("notifications/")
    return "method" not in message and ("result" in message or "error" in message)


def without_ids(body: bytes) -> bytes:
    """Return a call or a batch without `id` and `params._meta`, which a retry changes, or any other body."""
    calls = messages_of(body)
    if not (calls and all(isinstance(call.get("method"), str) for call in calls)):
        return body
    for call in calls:
        call.pop("id", None)
        if isinstance(params := call.get("params"), dict):
            params.pop("_meta", None)
    return ascii(calls).encode()
