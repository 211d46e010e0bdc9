"""Runs a Pydantic AI agent as a job."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from typing import Any

from pydantic import TypeAdapter
from pydantic_ai import Agent, AgentRunResult, DeferredToolRequests, RunContext
from pydantic_ai.capabilities import AbstractCapability
from pydantic_ai.exceptions import ApprovalRequired, ToolFailed
from pydantic_ai.messages import ModelMessage, ModelResponse, ToolCallPart, ToolReturn, ToolReturnPart

from ..errors import InvalidRequest
from ._calls import Call, Framework, position_of, short_hash
from ._job import BaseAgentJob, L
from ._rule import Rule
from ._turns import to_completion

__all__ = ["AgentJob"]

_RECEIPTS = "ringfence_receipts"
_RETURN = TypeAdapter(ToolReturn[Any])


def _as_return(value: Any) -> ToolReturn[Any]:
    return value if isinstance(value, ToolReturn) else ToolReturn(value)


class AgentJob(BaseAgentJob[L]):
    """A job whose writes are the tool calls of a Pydantic AI agent."""

    _framework = Framework(
        encode=lambda value: _RETURN.dump_python(_as_return(value), mode="json"),
        decode=lambda stored: stored if isinstance(stored, str) else _RETURN.validate_python(stored),
        describe=lambda value: str(_as_return(value).return_value),
        interrupts=(ApprovalRequired,),
    )

    @property
    def capability(self) -> AbstractCapability[Any]:
        """The capability that makes all tool calls of an agent or a run belong to this job."""
        return _Capability(self._rule)

    def _has_ended(self, result: Any) -> bool:
        if not isinstance(result, AgentRunResult):
            raise InvalidRequest("finish() needs the AgentRunResult of the agent's last run")
        return not isinstance(result.output, DeferredToolRequests)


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


def _locate(messages: list[ModelMessage], call: ToolCallPart) -> Call:
    index, reply = [(n, each) for n, each in enumerate(messages) if isinstance(each, ModelResponse)][-1]
    receipts = [
        receipt
        for message in messages[:index]
        for part in message.parts
        if isinstance(part, ToolReturnPart) and part.outcome == "success" and isinstance(part.metadata, dict)
        for receipt in part.metadata.get(_RECEIPTS, ())
    ]
    return Call(
        call.tool_name,
        call.args_as_dict(),
        short_hash(reply.run_id, reply.provider_response_id, reply.timestamp.timestamp()),
        position_of(call, reply.tool_calls, lambda each: each.tool_call_id),
        receipts,
    )
