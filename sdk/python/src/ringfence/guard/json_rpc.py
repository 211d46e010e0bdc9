"""The operations of a JSON-RPC or MCP server, for `endpoint`."""

import functools
from collections.abc import Callable, Mapping
from typing import Any

from .._request.json_rpc import is_mcp_protocol_read
from ._common.messages import Request, Response
from ._common.rejection import Json, Rejection
from ._protocols import json_rpc_responses as responses
from ._protocols.envelopes import invalid, operation_of_body, require_members, wrong_method
from ._route.operations import READ, UNGUARDED, Operations, OperationTable, Table, write_of

__all__ = ["json_rpc", "mcp"]

_CALL_MEMBERS = ("name", "arguments", "_meta")
_MCP_HEADERS = ("mcp-session-id", "mcp-protocol-version", "mcp-method", "mcp-name", "last-event-id")


def json_rpc(methods: Table) -> Operations:
    """Refuse the methods that are not listed. A response with `error` fails, and a replay has the retry's ID.

    An agent cannot send a write in a batch, or a call without `id`.

    Args:
        methods: For each method, its action, `{"read": True}`, `{"unguarded": True}`, or a write's `action`,
            `resource` and options. `resource` can be a function of the parameters.
    """
    return _JsonRpc(OperationTable(methods, "method"))


def mcp(tools: Table) -> Operations:
    """Like `json_rpc`, by the name of each tool. The protocol's other methods are reads, and `isError` fails.

    A request for input fails too. An agent cannot send a write in a batch, a call without `id`, or a task.

    Args:
        tools: As the `methods` of `json_rpc`. `resource` can be a function of the tool's arguments.
    """
    return _Mcp(OperationTable(tools, "tool"))


class _JsonRpc(Operations):
    _table: OperationTable

    def __init__(self, table: OperationTable) -> None:
        super().__init__(self._of_request, self._has_failed)
        self._table = table

    def _of_request(self, request: Request) -> Mapping[str, Any]:
        if request.method != "POST":
            raise wrong_method(request.method)
        return operation_of_body(request.json(), self._of_message)

    def _of_message(self, message: Any) -> Mapping[str, Any]:
        _require_call(message)
        _require_id(message)
        if (entry := self._table.entry(message["method"])) in (READ, UNGUARDED):
            return entry

        params = {} if message.get("params") is None else message["params"]
        if isinstance(params, dict):
            params = {name: value for name, value in params.items() if name != "_meta"}
        return _write(entry, message, params)

    def _has_failed(self, response: Response) -> bool:
        return responses.result_message(response).get("error") is not None

    def _stream_check(self) -> Callable[[bytes], None]:
        return responses.refusing_requests()


class _Mcp(_JsonRpc):
    def _of_request(self, request: Request) -> Mapping[str, Any]:
        # These open an event stream, and end a session.
        if request.method in ("GET", "HEAD", "DELETE") and not request.body:
            return READ
        return super()._of_request(request)

    def _of_message(self, message: Any) -> Mapping[str, Any]:
        if isinstance(message, dict) and "method" not in message:
            require_members(message, ("jsonrpc", "id", "result", "error"))
            return READ

        _require_call(message)
        if is_mcp_protocol_read(message):
            return READ
        if message["method"] != "tools/call":
            detail = f"the method {message['method'][:100]!r} is closed to agents; call a tool"
            raise Rejection("forbidden", detail, field="operation")
        return self._of_tool_call(message, message.get("params"))

    def _of_tool_call(self, message: Json, params: Any) -> Mapping[str, Any]:
        if not (isinstance(params, dict) and isinstance(params.get("name"), str)):
            raise invalid("the call names no tool; send `params.name`", "params.name")
        _require_id(message)
        if (entry := self._table.entry(params["name"])) in (READ, UNGUARDED):
            require_members(params, (*_CALL_MEMBERS, "inputResponses", "requestState"))
            return entry

        require_members(params, _CALL_MEMBERS)
        arguments = {} if params.get("arguments") is None else params["arguments"]
        return _write(entry, message, arguments) | {"ignore": [*entry.get("ignore", ()), *_MCP_HEADERS]}

    def _has_failed(self, response: Response) -> bool:
        message = responses.result_message(response)
        result = message["result"] if isinstance(message.get("result"), dict) else {}
        is_complete = result.get("resultType", "complete") == "complete"
        return message.get("error") is not None or result.get("isError") is True or not is_complete

    def _starts_session(self, request: Request) -> bool:
        # Version 1 of the SDK runs the tools of a stateful session in the context of its first request.
        return request.method == "POST" and any(
            message.get("method") == "initialize" for message in _messages_of(request.json())
        )


def _messages_of(body: Any) -> list[Json]:
    return body if isinstance(body, list) else [body]


def _require_call(message: Any) -> None:
    if isinstance(message, dict):
        require_members(message, ("jsonrpc", "id", "method", "params"))
    if not (isinstance(message, dict) and isinstance(message.get("method"), str)):
        raise invalid("the body is not a JSON-RPC request; send an object with `method`", "method")


def _require_id(message: Json) -> None:
    """A server runs a notification after its response, when the guard no longer checks it."""
    identifier = message.get("id")
    if isinstance(identifier, bool) or not isinstance(identifier, str | int | float):
        raise invalid("the call has no `id`; send a string or a number", "id")


def _write(entry: Mapping[str, Any], message: Json, arguments: Any) -> Json:
    replay = functools.partial(responses.with_id, message["id"])
    return write_of(entry, arguments, has_credential=responses.has_credential, replay=replay)
