"""Detects the failure of an MCP tool, which the OpenAI Agents SDK returns like any other output."""

from collections.abc import Awaitable
from contextvars import ContextVar
from typing import Any

from .._common.calls import ErrorResult

_RESULTS: ContextVar[list[Any]] = ContextVar("ringfence_mcp_results")


class _Observer:
    """Replaces a server's `call_tool`, and changes nothing about its calls."""

    def __init__(self, call_tool: Any) -> None:
        self._call_tool = call_tool

    async def __call__(self, *args: Any, **kwargs: Any) -> Any:
        result = await self._call_tool(*args, **kwargs)
        _RESULTS.get([]).append(result)
        return result


async def successful(server: Any, work: Awaitable[Any]) -> Any:
    """Return the output of a call to that server, or raise it if the server has flagged it as an error."""
    if not isinstance(server.call_tool, _Observer):
        server.call_tool = _Observer(server.call_tool)

    results: list[Any] = []
    token = _RESULTS.set(results)
    try:
        output = await work
    finally:
        _RESULTS.reset(token)

    # The two generations of the MCP package name the field differently.
    if any(getattr(result, name, False) for result in results[-1:] for name in ("is_error", "isError")):
        raise ErrorResult(output)
    return output
