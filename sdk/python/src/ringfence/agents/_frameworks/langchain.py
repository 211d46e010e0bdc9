"""The middleware that makes the tool calls of LangChain's `create_agent` belong to a job."""

from collections.abc import Callable
from typing import Any

from langchain.agents.middleware import AgentMiddleware, ModelRequest
from langchain_core.tools import BaseTool
from langgraph.prebuilt.tool_node import ToolCallRequest

from .._execution.rule import Rule


class JobMiddleware(AgentMiddleware[Any, Any]):
    def __init__(self, rule: Rule, wrap: Callable[[ToolCallRequest], ToolCallRequest]) -> None:
        self._rule, self._wrap = rule, wrap

    def _check(self, request: ModelRequest[Any]) -> ModelRequest[Any]:
        # Another middleware may have turned the loss of the lease into a text for the model.
        self._rule.check()
        self._rule.tools.update(tool.name for tool in request.tools if isinstance(tool, BaseTool))
        return request

    def wrap_model_call(self, request: ModelRequest[Any], handler: Any) -> Any:
        return handler(self._check(request))

    async def awrap_model_call(self, request: ModelRequest[Any], handler: Any) -> Any:
        return await handler(self._check(request))

    def wrap_tool_call(self, request: ToolCallRequest, handler: Any) -> Any:
        return handler(self._wrap(request))

    async def awrap_tool_call(self, request: ToolCallRequest, handler: Any) -> Any:
        return await handler(self._wrap(request))
