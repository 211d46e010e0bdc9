"""Runs an agent of the OpenAI Agents SDK as a job."""

import copy
import functools
import inspect
import json
from collections.abc import Iterator
from dataclasses import replace
from typing import Any, ClassVar, TypeVar, cast

from agents import (
    Agent,
    FunctionTool,
    FunctionToolResult,
    Handoff,
    ItemHelpers,
    RunContextWrapper,
    Tool,
    ToolCallItem,
    ToolCallOutputItem,
    ToolsToFinalOutputResult,
)
from agents.result import RunResult, RunResultStreaming
from agents.tool_context import ToolContext
from openai.types.responses import ResponseFunctionToolCall
from pydantic_core import to_jsonable_python

from ..errors import InvalidRequest, StepError
from ._common.calls import Ending, ErrorResult, Framework
from ._common.turns import to_completion
from ._execution.rule import Rule
from ._frameworks import openai_internals as internals
from ._frameworks.openai_mcp import successful
from ._frameworks.openai_replies import Hooks, Replies, without_receipt
from ._job import BaseAgentJob, L

__all__ = ["AgentJob"]

A = TypeVar("A", bound=Agent[Any])


class AgentJob(BaseAgentJob[L]):
    """A job whose writes are the tool calls of an agent of the OpenAI Agents SDK.

    The marker is the first line of a tool's output, so tools lose their output schema. Set an agent's hooks
    and handoffs before you wrap it.
    """

    _framework = Framework(encode=to_jsonable_python)

    def wrap(self, agent: A) -> A:
        """Return a copy of an agent whose function tools, MCP tools and handoffs belong to this job.

        The agent can be the `last_agent` of another job's result.

        Raises:
            ConfigurationError: The installed release of the Agents SDK lacks something that the job needs.
        """
        internals.check()
        return self._wrapper.agent(agent)

    @functools.cached_property
    def _wrapper(self) -> "_Wrapper":
        return _Wrapper(self._rule)

    def _has_ended(self, result: Any) -> bool:
        if not isinstance(result, RunResult | RunResultStreaming):
            raise InvalidRequest("finish() needs the result of the agent's last run")
        return not result.interruptions and result.final_output is not None

    def _ending(self, result: Any) -> Ending:
        return self._wrapper.ending

    def _bypassed(self, result: Any) -> Iterator[str]:
        calls = (item.raw_item for item in result.new_items if isinstance(item, ToolCallItem))
        names = {
            call.call_id: f"{call.namespace}.{call.name}" if call.namespace else call.name
            for call in calls
            if isinstance(call, ResponseFunctionToolCall)
        }
        for item in result.new_items:
            is_result = isinstance(item, ToolCallOutputItem) and item.call_id in names
            if is_result and not isinstance(item.agent, _Wrapped):
                yield names[item.call_id]


class _Wrapped(Agent[Any]):
    """Wraps the tools of each turn, because an MCP server lists its own only then."""

    wrapper: ClassVar["_Wrapper"]
    original: ClassVar[Agent[Any]]

    async def get_all_tools(self, run_context: RunContextWrapper[Any]) -> list[Tool]:
        return [self.wrapper.tool(each) for each in await super().get_all_tools(run_context)]


class _Wrapper:
    def __init__(self, rule: Rule) -> None:
        self._rule, self._replies = rule, Replies()
        # Handoffs can form a cycle. Each original is kept, so that its ID is not used again.
        self._agents: dict[int, tuple[Agent[Any], Any]] = {}

    @property
    def ending(self) -> Ending:
        return Ending(self._replies.answered, self._replies.issued)

    def agent(self, agent: A) -> A:
        if isinstance(agent, _Wrapped):
            return agent if agent.wrapper is self else cast(A, self.agent(agent.wrapper.unwrap(agent)))
        if id(agent) in self._agents:
            return cast(A, self._agents[id(agent)][1])

        wrapped = copy.copy(agent)
        self._agents[id(agent)] = agent, wrapped
        # Unlike an attribute, a subclass survives `clone()`.
        wrapped.__class__ = type(
            type(agent).__name__, (_Wrapped, type(agent)), {"wrapper": self, "original": agent}
        )
        wrapped.hooks = Hooks(self._rule, self._replies, agent.hooks)
        wrapped.handoffs = [self._handoff(each) for each in agent.handoffs]
        if agent.tool_use_behavior != "run_llm_again":
            wrapped.tool_use_behavior = functools.partial(self._final_output, agent.tool_use_behavior)
        self._rule.tools.update(each.qualified_name for each in agent.tools if isinstance(each, FunctionTool))
        return wrapped

    def unwrap(self, agent: _Wrapped) -> Agent[Any]:
        # The original would lack the changes of a clone.
        original, wrapped = self._agents[id(agent.original)]
        if wrapped is not agent:
            raise InvalidRequest(
                f"the agent {agent.name!r} belongs to another job; clone and wrap its original"
            )
        return original

    async def _final_output(
        self, behavior: Any, context: RunContextWrapper[Any], results: list[FunctionToolResult]
    ) -> ToolsToFinalOutputResult:
        """Apply an agent's `tool_use_behavior` to the tools' own outputs."""
        results = [replace(each, output=self._replies.output_of(each)) for each in results]
        if callable(behavior):
            decision = behavior(context, results)
            return cast(
                ToolsToFinalOutputResult, await decision if inspect.isawaitable(decision) else decision
            )

        for result in results:
            names = {result.tool.name, result.tool.qualified_name}
            if behavior == "stop_on_first_tool" or names & set(behavior.get("stop_at_tool_names", ())):
                return ToolsToFinalOutputResult(True, result.output)
        return ToolsToFinalOutputResult(False)

    def _handoff(self, handoff: Agent[Any] | Handoff[Any, Any]) -> Agent[Any] | Handoff[Any, Any]:
        if isinstance(handoff, Agent):
            return self.agent(handoff)

        async def invoke(context: RunContextWrapper[Any], arguments: str) -> Any:
            return self.agent(await handoff.on_invoke_handoff(context, arguments))

        wrapped = copy.copy(handoff)
        wrapped.on_invoke_handoff = invoke
        internals.retarget(wrapped, self.agent)
        return wrapped

    def tool(self, tool: Tool) -> Tool:
        self._check(tool)
        if not isinstance(tool, FunctionTool):
            return tool

        wrapped = copy.copy(tool)
        # Neither a receipt nor a hold fits the tool's own schema.
        internals.drop_output_schema(wrapped)
        internals.wrap_function(wrapped, functools.partial(self._invoker, tool))
        return wrapped

    def _check(self, tool: Tool) -> None:
        roles = self._rule.roles
        if not isinstance(tool, FunctionTool):
            if tool.name not in roles.reads:
                problem = f"the job cannot record the calls of {tool.name!r}, which is not a function tool"
                self._rule.stop(StepError(f"{problem}; list it in `reads` if it does not write"))
        elif tool.qualified_name in roles.delegates and not self._may_delegate_to(internals.sub_agent(tool)):
            problem = f"the sub-agent of {tool.name!r} is not wrapped by this job"
            self._rule.stop(StepError(f"{problem}; use `job.wrap(agent).as_tool(...)`"))

    def _may_delegate_to(self, agent: object) -> bool:
        return agent is None or (isinstance(agent, _Wrapped) and agent.wrapper is self)

    def _invoker(self, tool: FunctionTool, invoke: Any) -> Any:
        async def run(context: ToolContext[Any], arguments: str) -> Any:
            work = invoke(context, arguments)
            if server := internals.mcp_server(tool):
                work = successful(server, work)
            value = await (to_completion(work) if internals.runs_in_thread(tool) else work)
            # A sub-agent without a final text returns the output of its last tool.
            if internals.sub_agent(tool):
                value = without_receipt(value)
            output = _output(tool, value)
            self._replies.outputs[context.tool_call_id] = value, output
            return output

        async def call(context: ToolContext[Any], arguments: str) -> Any:
            # Invalid arguments must not start a step, whose outcome would be unknown.
            internals.validate(tool, invoke, arguments)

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
    call = ResponseFunctionToolCall(type="function_call", call_id="", name=tool.name, arguments="")
    if isinstance(ItemHelpers.tool_call_output_item(call, value)["output"], str):
        return str(value)
    return list(value) if isinstance(value, list | tuple) else [value]
