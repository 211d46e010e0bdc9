"""Lets the rejection of a write reach the caller of an MCP client.

That client shows a response of 400 or more only if it is a JSON-RPC error, and a tool's result only after
a 200. It also sends from a task of its own, in which an exception ends the session unless it is a
`PerRequestError`.
"""

import copy
import json
import sys
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing, contextmanager
from functools import cache
from typing import Any

from ..errors import Error
from .bodies import body_in_memory
from .changes import describe_changes
from .json_rpc import messages_of
from .responses import field_of

_INTERNAL_ERROR = -32603


def is_mcp(request: Any) -> bool:
    return "MCP-Protocol-Version" in request.headers or "Mcp-Session-Id" in request.headers


@cache
def _per_request_class(own: type, marker: type) -> type[Error]:
    def reduce(error: Error) -> tuple[Any, ...]:
        return own, error.args, vars(error)

    return type(own.__name__, (own, marker), {"__module__": own.__module__, "__reduce__": reduce})


@contextmanager
def failing_one_call(request: Any) -> Iterator[None]:
    """Make an MCP client pass an error to the caller of this request. An older client ends its session."""
    try:
        yield
    except Error as error:
        marker = getattr(sys.modules.get("mcp.client.streamable_http"), "PerRequestError", None)
        if marker and is_mcp(request) and not isinstance(error, marker):
            own: type = type(error)
            error.__class__ = _per_request_class(own, marker)
        raise


async def for_mcp_client(request: Any, flow: AsyncGenerator[Any, Any]) -> AsyncGenerator[Any, Any]:
    """Give the flow a copy of a rejection, which a step keeps, and convert the original."""
    response = rejection = None
    with failing_one_call(request):
        async with aclosing(flow):
            while True:
                try:
                    request = await flow.asend(rejection or response)
                except StopAsyncIteration:
                    break
                response, rejection = (yield request), None
                if response.status_code >= 400:
                    await response.aread()
                    rejection = copy.copy(response)
    if rejection:
        _convert(request, response, rejection)


def _convert(request: Any, response: Any, rejection: Any) -> None:
    content_type = rejection.headers.get("Content-Type", "")
    is_result = content_type.startswith("text/event-stream") or messages_of(rejection.content)
    # A guard has rolled this call back, because the application's 200 reported a failure.
    if rejection.status_code == 422 and is_result:
        response.status_code = 200
    elif "problem+json" in content_type and (code := field_of(rejection, "error")):
        [call, *_] = messages_of(body_in_memory(request) or b"") or [{}]
        changes = describe_changes(rejection)
        message = f"{code}: {field_of(rejection, 'detail')}{changes and '.'}{changes}"
        error = {"code": _INTERNAL_ERROR, "message": message, "data": rejection.json()}
        body = {"jsonrpc": "2.0", "id": call.get("id"), "error": error}

        response._content = json.dumps(body, default=float).encode()
        vars(response).pop("_text", None)
        response.headers = headers = rejection.headers.copy()
        headers.pop("Content-Encoding", None)
        headers.update({"Content-Type": "application/json", "Content-Length": str(len(response._content))})
