"""Runs a LangGraph agent as a job."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, cast

from langchain_core.messages import AIMessage, HumanMessage, ToolMessage
from langchain_core.runnables import RunnableConfig, patch_config
from langchain_core.tools import BaseTool
from langchain_core.tools.base import _handle_validation_error
from langgraph.errors import GraphInterrupt
from langgraph.prebuilt import ToolNode
from langgraph.prebuilt.tool_node import ToolCallRequest
from langgraph.types import Command, GraphOutput, StateSnapshot
from pydantic import ValidationError

from .._common.dual import block
from .._common.log import warn_once
from ..errors import InvalidRequest
from ._common.calls import Call, Ending, ErrorResult, Framework, Outcome, position_of, short_hash
from ._common.turns import to_completion
from ._execution.rule import Rule
from ._frameworks.tool_runs import ToolRuns
from ._job import BaseAgentJob, L

__all__ = ["AgentJob"]

_RECEIPTS = "ringfence_receipts"
_ANSWER_ADVICE = 'If a reviewer answers in place of a tool, give that `ToolMessage` the status "error"'
# The source of the answers of LangChain's `HumanInTheLoopMiddleware`.
_REVIEWER = "hitl_interrupt_decision"


def _encode(value: Any) -> Any:
    if isinstance(value, ToolMessage):
        return {"message": {name: getattr(value, name) for name in ("content", "artifact", "tool_call_id")}}
    if isinstance(value, Command):
        return {"command": {name: _encode(getattr(value, name)) for name in ("graph", "update", "goto")}}
    if isinstance(value, dict):
        return {"items": [[name, _encode(each)] for name, each in value.items()]}
    return [_encode(each) for each in value] if isinstance(value, list) else value


def _decode(stored: Any) -> Any:
    match stored:
        case {"message": fields}:
            return ToolMessage(**fields)
        case {"command": fields}:
            return Command(**{name: _decode(each) for name, each in fields.items()})
        case {"items": items}:
            return {name: _decode(each) for name, each in items}
        case list():
            return [_decode(each) for each in stored]
    return stored


def _describe(value: Any) -> str:
    return str(value.text if isinstance(value, ToolMessage) else value)


class AgentJob(BaseAgentJob[L]):
    """A job whose writes are the tool calls of a LangGraph agent.

    The marker is in `ToolMessage.response_metadata`. After streaming, or with static breakpoints, pass
    `graph.get_state(config)` to `finish`. List handoff tools in `reads`. `create_agent` starts the calls of a
    reply in any order.
    """

    _framework = Framework(_encode, _decode, _describe, (GraphInterrupt,), answer_advice=_ANSWER_ADVICE)

    def tool_node(self, tools: Sequence[BaseTool | Callable[..., Any]], **options: Any) -> ToolNode:
        """Return a `ToolNode` whose calls belong to this job. It takes the options of `ToolNode`."""
        return _Node(self._wrapper, tools, **options)

    @property
    def middleware(self) -> Any:
        """The middleware for LangChain's `create_agent`. List it last, as others may edit or retry a call."""
        # LangGraph does not depend on the `langchain` package.
        from ._frameworks.langchain import JobMiddleware

        return JobMiddleware(self._rule, self._wrapper.request)

    @cached_property
    def _wrapper(self) -> "_Wrapper":
        return _Wrapper(self._rule)

    def _bypassed(self, result: Any) -> Iterator[str]:
        runs = self._wrapper.runs
        # A run in another context is invisible. A snapshot can be that of an earlier attempt's run.
        is_watched = runs.has_seen_graph or isinstance(result, StateSnapshot)

        for tool, call_id in _results_without_receipt(result):
            if (tool, call_id) in self._wrapper.seen:
                continue
            if tool not in self._rule.tools or not is_watched or runs.may_include(tool, call_id):
                yield tool
            elif self._rule.roles.writes(tool):
                warn_once(
                    f"the tool {tool!r} has a result without a receipt, but LangChain has not run it in this "
                    f"attempt; if a node calls its function, use `tool_node` instead. {_ANSWER_ADVICE}"
                )

    def _ending(self, result: Any) -> Ending:
        earlier, _, later = _around_last_reply(_messages(_state_of(result), "messages"))
        return Ending(_receipts_in(earlier), _receipts_in(later))

    def _has_ended(self, result: Any) -> bool:
        if isinstance(result, StateSnapshot):
            return not (result.next or result.interrupts)
        if isinstance(result, GraphOutput):
            return not result.interrupts and not _has_pending_calls(result.value)
        if isinstance(result, Mapping):
            return not result.get("__interrupt__") and not _has_pending_calls(result)
        raise InvalidRequest("finish() needs the result of `graph.invoke()` or of `graph.get_state()`")


def _state_of(result: Any) -> Any:
    if isinstance(result, StateSnapshot):
        return result.values
    return result.value if isinstance(result, GraphOutput) else result


def _results_without_receipt(result: Any) -> Iterator[tuple[str, str]]:
    """Yield the tool and the call's ID for each such success in the last turn."""
    # A state does not show the start of a run, and earlier turns may have had no job.
    for message in reversed(_messages(_state_of(result), "messages")):
        if isinstance(message, HumanMessage):
            return
        if not (isinstance(message, ToolMessage) and message.name and message.status == "success"):
            continue
        if (
            _RECEIPTS not in message.response_metadata
            and message.additional_kwargs.get("lc_source") != _REVIEWER
        ):
            yield message.name, message.tool_call_id


def _messages(state: Any, key: str) -> list[Any]:
    if isinstance(state, list):
        return state
    return list(state.get(key, ()) if isinstance(state, Mapping) else getattr(state, key, ()))


def _last_calls(state: Any, key: str) -> list[Any]:
    return [call for last in _messages(state, key)[-1:] for call in getattr(last, "tool_calls", ())]


def _has_pending_calls(state: Any) -> bool:
    """`interrupt_before` leaves no other trace in a result."""
    return bool(_last_calls(state, "messages"))


class _Wrapper:
    def __init__(self, rule: Rule) -> None:
        self.rule, self.runs = rule, ToolRuns()
        self.seen: set[tuple[str, str | None]] = set()
        """The calls that have reached the wrapper. The program's own wrapper may replace their results."""

    def note(self, request: ToolCallRequest) -> None:
        self.seen.add((request.tool_call["name"], request.tool_call["id"]))

    def request(
        self, request: ToolCallRequest, original: ToolCallRequest | None = None, key: str = "messages"
    ) -> ToolCallRequest:
        """Return the request with a tool that applies the rule."""
        self.note(request)
        if not request.tool:
            return request
        tool = _Tool(self.rule, request.tool, lambda: _locate(original or request, request, key))
        return request.override(tool=cast(BaseTool, tool))


def _around_last_reply(messages: list[Any]) -> tuple[list[Any], AIMessage, list[Any]]:
    for index, message in reversed(list(enumerate(messages))):
        if isinstance(message, AIMessage):
            return messages[:index], message, messages[index + 1 :]
    return [], AIMessage(""), messages


def _receipts_in(messages: list[Any]) -> list[str]:
    results = [each for each in messages if isinstance(each, ToolMessage) and each.status == "success"]
    return [receipt for each in results for receipt in each.response_metadata.get(_RECEIPTS, ())]


def _locate(original: ToolCallRequest, edited: ToolCallRequest, key: str) -> Call:
    earlier, reply, _ = _around_last_reply(_messages(original.state, key))
    return Call(
        edited.tool_call["name"],
        edited.tool_call["args"],
        short_hash(reply.id, reply.tool_calls),
        position_of(original.tool_call, reply.tool_calls, lambda call: call["id"]),
        _receipts_in(earlier),
    )


class _Node(ToolNode):
    def __init__(self, wrapper: _Wrapper, tools: Any, **options: Any) -> None:
        self._wrapper, self._rule = wrapper, wrapper.rule
        outer, async_outer = options.get("wrap_tool_call"), options.get("awrap_tool_call")
        options["wrap_tool_call"] = self._inside(outer)
        # Without an asynchronous wrapper, ToolNode falls back to the program's synchronous one.
        if async_outer or not outer:
            options["awrap_tool_call"] = self._inside(async_outer)
        super().__init__(tools, **options)
        self._rule.tools.update(self.tools_by_name)

    def _inside(self, outer: Callable[..., Any] | None) -> Callable[..., Any]:
        """Apply the rule inside the program's own wrapper, which may edit or retry a call."""

        def wrap(original: ToolCallRequest, execute: Callable[[ToolCallRequest], Any]) -> Any:
            def run(request: ToolCallRequest) -> Any:
                return execute(self._wrapper.request(request, original, self._messages_key))

            self._wrapper.note(original)
            return outer(original, run) if outer else run(original)

        return wrap

    def invoke(self, input: Any, config: RunnableConfig | None = None, **kwargs: Any) -> Any:
        # Threads would reach the queue in any order.
        if sum(self._rule.roles.writes(call["name"]) for call in _last_calls(input, self._messages_key)) > 1:
            config = patch_config(config, max_concurrency=1)
        output = super().invoke(input, config, **kwargs)
        self._rule.check()
        return output

    async def ainvoke(self, input: Any, config: RunnableConfig | None = None, **kwargs: Any) -> Any:
        output = await super().ainvoke(input, config, **kwargs)
        self._rule.check()
        return output


class _Tool:
    """Stands in for a tool during one call, so that the rule sees an exception before ToolNode handles it."""

    def __init__(self, rule: Rule, tool: BaseTool, locate: Callable[[], Call]) -> None:
        self._rule, self._tool, self._locate = rule, tool, locate

    def __getattr__(self, name: str) -> Any:
        return getattr(self._tool, name)

    def invoke(self, call: Any, config: RunnableConfig) -> Any:
        return block(self._call(call, lambda: _successful(self._tool.invoke(call, config), call), True))

    async def ainvoke(self, call: Any, config: RunnableConfig) -> Any:
        async def run() -> Any:
            work = self._tool.ainvoke(call, config)
            is_async = getattr(self._tool, "coroutine", type(self._tool)._arun is not BaseTool._arun)
            return _successful(await (work if is_async else to_completion(work)), call)

        return await self._call(call, run, False)

    async def _call(self, call: Any, function: Callable[[], Any], blocking: bool) -> Any:
        # Invalid arguments must not start a step, whose outcome would be unknown.
        try:
            self._tool._to_args_and_kwargs(dict(call["args"]), call["id"])
        except ValidationError as error:
            if not (handler := self._tool.handle_validation_error):
                raise
            return _deliver(Outcome(_handle_validation_error(error, flag=handler), is_error=True), call)

        try:
            return _deliver(await self._rule.call(self._locate, function, blocking), call)
        except ErrorResult as result:
            return result.args[0]


def _own_message(value: Any, call: Any) -> ToolMessage | None:
    """Find the response to a call. A `Command` can hold the whole conversation before it."""
    if isinstance(value, ToolMessage):
        return value if value.tool_call_id == call["id"] else None
    if isinstance(value, Command):
        value = list(value.update.values()) if isinstance(value.update, dict) else value.update
    if not isinstance(value, list):
        return None
    return next(filter(None, (_own_message(each, call) for each in reversed(value))), None)


def _successful(value: Any, call: Any) -> Any:
    if (message := _own_message(value, call)) and message.status == "error":
        raise ErrorResult(value)
    return value


def _deliver(outcome: Outcome, call: Any) -> Any:
    value = outcome.value
    if isinstance(value, str):
        value = ToolMessage(value, tool_call_id=call["id"], status="error" if outcome.is_error else "success")
    if message := _own_message(value, call):
        message.name = message.name or call["name"]
        message.response_metadata = {**message.response_metadata, _RECEIPTS: list(outcome.receipts)}
    return value
