"""JSON-RPC and MCP for a client."""

from collections.abc import Callable, Iterable
from typing import Any

from ._request.classify import OutgoingRequest
from ._request.json_rpc import is_mcp_protocol_read, messages_of

__all__ = ["mcp_reads"]


def mcp_reads(tools: Iterable[str]) -> Callable[[OutgoingRequest], bool]:
    """Return the function for `read` of `GuardAuth`, for the HTTP client of an MCP client.

    Args:
        tools: The names of the tools that only read. MCP's own messages are reads too, and any other is a
            write.
    """
    if isinstance(tools, str):
        raise TypeError("`mcp_reads` takes a list of tool names")
    names = list(tools)

    def is_read_message(message: dict[str, Any]) -> bool:
        if message.get("method") != "tools/call":
            return is_mcp_protocol_read(message)
        return isinstance(params := message.get("params"), dict) and params.get("name") in names

    def is_read(request: OutgoingRequest) -> bool:
        if request.method == "DELETE":
            return not request.body and "Mcp-Session-Id" in request.headers
        messages = messages_of(request.body)
        return request.method == "POST" and bool(messages) and all(map(is_read_message, messages))

    return is_read
