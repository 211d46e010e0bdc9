"""Runs an agent of the OpenAI Agents SDK as a job."""

import copy
import functools
import inspect
import json
import weakref
from typing import Any, ClassVar, TypeVar, cast

from agents import Agent, FunctionTool, Handoff, ItemHelpers, RunContextWrapper, Tool
from agents.result import RunResult, RunResultStreaming
from agents.tool import _SYNC_FUNCTION_TOOL_MARKER, _FailureHandlingFunctionToolInvoker
from agents.tool_context import ToolContext
from pydantic_core import to_jsonable_python

from ..errors import InvalidRequest, StepError
from ._calls import ErrorResult, Framework
from ._job import BaseAgentJob, L
from ._openai_mcp import successful
from ._openai_replies import Hooks, Replies
from ._rule import Rule
from ._turns import to_completion

__all__ = ["AgentJob"]

A = TypeVar("A", bound=Agent[Any])


class AgentJob(BaseAgentJob[L]):
    """A job whose writes are the tool calls of an agent of the OpenAI Agents SDK."""

    _framework = Framework(encode=to_jsonable_python)

    def wrap(self, agent: A) -> A:
        """Return a copy of an agent whose function tools, MCP tools and handoffs belong to this job."""
        return self._wrapper.agent(agent)

    @functools.cached_property
    def _wrapper(self) -> "_Wrapper":
        return _Wrapper(self._rule)

    def _has_ended(self, result: Any) -> bool:
        if not isinstance(result, RunResult | RunResultStreaming):
            raise InvalidRequest("finish() needs the result of the agent's last run")
        return not result.interruptions and result.final_output is not None


class _Wrapped(Agent[Any]):
    """Wraps the tools of each turn, because an MCP server lists its own only then."""

    wrapper: ClassVar["_Wrapper"]

    async def get_all_tools(self, run_context: RunContextWrapper[Any]) -> list[Tool]:
        return [self.wrapper.tool(each) for each in await super().get_all_tools(run_context)]


class _Wrapper:
    def __init__(self, rule: Rule) -> None:
        self._rule, self._replies = rule, Replies()
        # Handoffs can form a cycle. Each original is kept, so that its ID is not used again.
        self._agents: dict[int, tuple[Agent[Any], Any]] = {}

    def agent(self, agent: A) -> A:
        if isinstance(agent, _Wrapped):
            if agent.wrapper is not self:
                raise InvalidRequest(f"the agent {agent.name!r} belongs to another job; wrap its original")
            return agent
        if id(agent) in self._agents:
            return cast(A, self._agents[id(agent)][1])

        wrapped = copy.copy(agent)
        self._agents[id(agent)] = agent, wrapped
        # Unlike an attribute, a subclass survives `clone()`.
        wrapped.__class__ = type(type(agent).__name__, (_Wrapped, type(agent)), {"wrapper": self})
        wrapped.hooks = Hooks(self._rule, self._replies, agent.hooks)
        wrapped.handoffs = [self._handoff(each) for each in agent.handoffs]
        return wrapped

    def _handoff(self, handoff: Agent[Any] | Handoff[Any, Any]) -> Agent[Any] | Handoff[Any, Any]:
        if isinstance(handoff, Agent):
            return self.agent(handoff)

        async def invoke(context: RunContextWrapper[Any], arguments: str) -> Any:
            return self.agent(await handoff.on_invoke_handoff(context, arguments))

        wrapped = copy.copy(handoff)
        wrapped.on_invoke_handoff = invoke
        # A stored run finds its current agent through this reference.
        if handoff._agent_ref and isinstance(target := handoff._agent_ref(), Agent):
            wrapped._agent_ref = weakref.ref(self.agent(target))
        return wrapped

    def tool(self, tool: Tool) -> Tool:
        self._check(tool)
        if not isinstance(tool, FunctionTool):
            return tool

        wrapped = copy.copy(tool)
        # Neither a receipt nor a hold fits the tool's own schema.
        wrapped.output_json_schema = wrapped._output_type_adapter = None

        # The copy has its own invoker, which turns exceptions into text. The rule must see them first.
        invoker = getattr(wrapped.on_invoke_tool, "_invoke", wrapped.on_invoke_tool)
        if isinstance(invoker, _FailureHandlingFunctionToolInvoker):
            invoker._invoke_tool_impl = self._invoker(tool, invoker._invoke_tool_impl)
        else:
            wrapped.on_invoke_tool = self._invoker(tool, wrapped.on_invoke_tool)
        return wrapped

    def _check(self, tool: Tool) -> None:
        roles = self._rule.roles
        if not isinstance(tool, FunctionTool):
            if tool.name not in roles.reads:
                problem = f"the job cannot record the calls of {tool.name!r}, which is not a function tool"
                self._rule.stop(StepError(f"{problem}; list it in `reads` if it does not write"))
        elif tool.qualified_name in roles.delegates and not isinstance(tool._agent_instance, _Wrapped | None):
            problem = f"the sub-agent of {tool.name!r} is not wrapped"
            self._rule.stop(StepError(f"{problem}; use `job.wrap(agent).as_tool(...)`"))

    def _invoker(self, tool: FunctionTool, invoke: Any) -> Any:
        async def run(context: ToolContext[Any], arguments: str) -> Any:
            work = invoke(context, arguments)
            if server := tool._mcp_server_ref and tool._mcp_server_ref():
                work = successful(server, work)
            is_in_thread = getattr(tool.on_invoke_tool, _SYNC_FUNCTION_TOOL_MARKER, False)
            return _output(tool, await (to_completion(work) if is_in_thread else work))

        async def call(context: ToolContext[Any], arguments: str) -> Any:
            # Invalid arguments must not start a step, whose outcome would be unknown.
            if prepare := getattr(invoke, "__agents_prepare_arguments__", None):
                prepare(arguments, tool.name).owner(arguments, tool.name)

            locate = functools.partial(self._replies.locate, context, json.loads(arguments or "{}"))
            try:
                outcome = await self._rule.call(locate, lambda: run(context, arguments), blocking=False)
            except ErrorResult as result:
                return result.args[0]
            return self._replies.deliver(context, outcome)

        # The SDK finds the argument parser for approvals in these attributes.
        if inspect.isfunction(invoke):
            vars(call).update(vars(invoke))
        return call


def _output(tool: FunctionTool, value: Any) -> str | list[Any]:
    """Return the text or the parts that the model would get without the wrapper."""
    if tool.output_json_schema and not isinstance(value, str):
        return json.dumps(to_jsonable_python(value, fallback=str), ensure_ascii=False)
    if ItemHelpers._convert_tool_output_as_structured(value) is None:
        return str(value)
    return list(value) if isinstance(value, list | tuple) else [value]
