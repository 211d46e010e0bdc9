"""Runs a Pydantic AI agent as a job."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from traceback import walk_tb
from typing import Any

from pydantic import TypeAdapter
from pydantic_ai import Agent, AgentRunResult, DeferredToolRequests, RunContext
from pydantic_ai.capabilities import AbstractCapability
from pydantic_ai.exceptions import ApprovalRequired, ModelRetry, ToolFailed, UserError
from pydantic_ai.messages import ModelMessage, ModelResponse, ToolCallPart, ToolReturn, ToolReturnPart
from pydantic_ai.result import StreamedRunResult, StreamedRunResultSync

from ..errors import InvalidRequest
from ._common.calls import Call, Ending, Framework, position_of, short_hash
from ._common.turns import to_completion
from ._execution.rule import Rule
from ._job import BaseAgentJob, L

__all__ = ["AgentJob"]

_RECEIPTS = "ringfence_receipts"
_RETURN = TypeAdapter(ToolReturn[Any])


def _as_return(value: Any) -> ToolReturn[Any]:
    return value if isinstance(value, ToolReturn) else ToolReturn(value)


def _rejects_arguments(error: BaseException) -> bool:
    # Pydantic AI raises the same exception for a timeout, and for any error of an MCP server or a gateway.
    modules = {frame.f_globals.get("__name__") for frame, _ in walk_tb(error.__traceback__)}
    is_own = "pydantic_ai.mcp" not in modules and not isinstance(error.__context__, TimeoutError)
    return isinstance(error, ModelRetry) and is_own


class AgentJob(BaseAgentJob[L]):
    """A job whose writes are the tool calls of a Pydantic AI agent.

    The marker is in `ToolReturnPart.metadata`. Output functions, native tools and external tools are not
    wrapped.
    """

    _framework = Framework(
        encode=lambda value: _RETURN.dump_python(_as_return(value), mode="json"),
        decode=lambda stored: stored if isinstance(stored, str) else _RETURN.validate_python(stored),
        describe=lambda value: str(_as_return(value).return_value),
        interrupts=(ApprovalRequired,),
        rejects_arguments=_rejects_arguments,
    )

    @property
    def capability(self) -> AbstractCapability[Any]:
        """The capability that makes all tool calls of an agent or a run belong to this job."""
        return _Capability(self._rule)

    def _has_ended(self, result: Any) -> bool:
        if isinstance(result, StreamedRunResultSync):
            return (
                result.is_complete and result.response.state == "complete" and not _has_pending_calls(result)
            )
        if isinstance(result, StreamedRunResult):
            try:
                result = result.result
            except UserError:
                # The stream has not been read to its end, or was canceled.
                return False
        if not isinstance(result, AgentRunResult):
            raise InvalidRequest("finish() needs the result of the agent's last `run` or `run_stream`")
        return not isinstance(result.output, DeferredToolRequests)

    def _ending(self, result: Any) -> Ending:
        messages = result.all_messages()
        last = max((n for n, each in enumerate(messages) if isinstance(each, ModelResponse)), default=0)
        return Ending(_receipts_in(messages[:last]), _receipts_in(messages[last:]))

    def _bypassed(self, result: Any) -> Iterator[str]:
        # A final message with results has those of the output tools, which no capability wraps.
        for message in result.new_messages()[:-1]:
            for part in message.parts:
                if not isinstance(part, ToolReturnPart) or part.outcome != "success":
                    continue
                if not (isinstance(part.metadata, dict) and _RECEIPTS in part.metadata):
                    yield part.tool_name


def _has_pending_calls(result: StreamedRunResultSync[Any, Any]) -> bool:
    last = result.all_messages()[-1]
    answered = () if isinstance(last, ModelResponse) else last.parts
    ids = {getattr(part, "tool_call_id", None) for part in answered}
    return any(call.tool_call_id not in ids for call in result.response.tool_calls)


@dataclass
class _Capability(AbstractCapability[Any]):
    rule: Rule

    async def wrap_tool_execute(
        self, ctx: RunContext[Any], *, call: ToolCallPart, tool_def: Any, args: Any, handler: Any
    ) -> Any:
        try:
            outcome = await self.rule.call(
                lambda: _locate(ctx.messages, call), lambda: _join_threads(handler, args), blocking=False
            )
        except Exception:
            self.rule.check()
            raise
        if outcome.is_error:
            raise ToolFailed(outcome.value)

        result = _as_return(outcome.value)
        metadata = result.metadata
        if not isinstance(metadata, dict):
            metadata = {} if metadata is None else {"metadata": metadata}
        return replace(result, metadata={**metadata, _RECEIPTS: list(outcome.receipts)})


async def _join_threads(handler: Any, args: Any) -> Any:
    """Run a tool until its function has ended. After a timeout, Pydantic AI would abandon its thread."""
    executor = ThreadPoolExecutor(thread_name_prefix="ringfence-tool")
    try:
        with Agent.using_thread_executor(executor):
            return await handler(args)
    finally:
        await to_completion(asyncio.to_thread(executor.shutdown))


def _receipts_in(messages: list[ModelMessage]) -> list[str]:
    return [
        receipt
        for message in messages
        for part in message.parts
        if isinstance(part, ToolReturnPart) and part.outcome == "success" and isinstance(part.metadata, dict)
        for receipt in part.metadata.get(_RECEIPTS, ())
    ]


def _locate(messages: list[ModelMessage], call: ToolCallPart) -> Call:
    index, reply = [(n, each) for n, each in enumerate(messages) if isinstance(each, ModelResponse)][-1]
    return Call(
        call.tool_name,
        call.args_as_dict(),
        short_hash(reply.run_id, reply.provider_response_id, reply.timestamp.timestamp()),
        position_of(call, reply.tool_calls, lambda each: each.tool_call_id),
        _receipts_in(messages[:index]),
    )
