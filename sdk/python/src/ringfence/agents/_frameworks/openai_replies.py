"""Follows the conversations of the OpenAI Agents SDK, whose tools see neither their reply nor its input.

Each call gets a stamp in its `provider_data`, which sessions and stored runs keep. A result has no such
field, so its receipts are its first line, which is valid only for that call.
"""

import re
import uuid
from typing import Any, TypedDict
from weakref import WeakKeyDictionary

from agents import AgentHooks, FunctionToolResult, ModelResponse, RunContextWrapper
from agents.tool_context import ToolContext

from ...errors import StepError
from .._common.calls import Call, Outcome, short_hash
from .._execution.rule import Rule

_STAMP = "ringfence"


class _Stamp(TypedDict):
    reply: str
    position: int
    receipts: list[str]


def _prefix(stamp: _Stamp) -> str:
    return f"[receipt {short_hash(stamp['reply'], stamp['position'])[:8]} "


def _stamp_of(context: ToolContext[Any]) -> _Stamp:
    stamp: _Stamp | None = (getattr(context.tool_call, "provider_data", None) or {}).get(_STAMP)
    if not stamp:
        raise StepError(
            f"the call of {context.tool_name!r} is not from a wrapped agent; set the agent's hooks before "
            "`job.wrap(agent)`, and start a new run"
        )
    return stamp


class Replies:
    def __init__(self) -> None:
        # If the provider keeps the conversation, the input has a result without its call.
        self._delivered: dict[str, _Stamp] = {}
        self.outputs: dict[str, tuple[Any, Any]] = {}
        """The value that each call's tool has returned, and its form for the model."""
        self.issued: set[str] = set()
        self.answered: set[str] = set()
        """The receipts that were in the input of a reply."""

    def output_of(self, result: FunctionToolResult) -> Any:
        """Return a tool's own value, unless a replay, the rule or a guardrail has supplied the output."""
        output = without_receipt(result.output)
        value, sent = self.outputs.get(getattr(result.run_item, "call_id", ""), (None, None))
        return value if output == sent else output

    def receipts_in(self, items: list[Any]) -> list[str]:
        stamps, receipts = dict(self._delivered), []
        for item in items:
            if item.get("type") == "function_call":
                if stamp := (item.get("provider_data") or {}).get(_STAMP):
                    stamps[item["call_id"]] = stamp
            elif item.get("type") == "function_call_output" and item["call_id"] in stamps:
                line, prefix = _first_line(item["output"]), _prefix(stamps.pop(item["call_id"]))
                if line.startswith(prefix) and line.endswith("]"):
                    receipts += line[len(prefix) : -1].split()
        return receipts

    def locate(self, context: ToolContext[Any], arguments: Any) -> Call:
        return Call(context.qualified_tool_name, arguments, **_stamp_of(context))

    def deliver(self, context: ToolContext[Any], outcome: Outcome) -> Any:
        if not outcome.receipts:
            return outcome.value

        self.issued.update(outcome.receipts)
        stamp = self._delivered[context.tool_call_id] = _stamp_of(context)
        line = f"{_prefix(stamp)}{' '.join(outcome.receipts)}]"
        if isinstance(outcome.value, list):
            return [{"type": "text", "text": line}, *outcome.value]
        return f"{line}\n{outcome.value}"


def without_receipt(output: Any) -> Any:
    has_text = isinstance(output, str) or (
        isinstance(output, list) and output and isinstance(output[0], dict)
    )
    if not (has_text and re.fullmatch(r"\[receipt [0-9a-f]{8} .+\]", _first_line(output))):
        return output
    return output[1:] if isinstance(output, list) else output.partition("\n")[2]


def _first_line(output: Any) -> str:
    text = output[0].get("text", "") if output and isinstance(output, list) else output
    return str(text).partition("\n")[0]


class Hooks(AgentHooks[Any]):
    """Stamps the calls of each reply, and passes every event on to the agent's own hooks."""

    def __init__(self, rule: Rule, replies: Replies, inner: AgentHooks[Any] | None) -> None:
        self._rule, self._replies, self._inner = rule, replies, inner or AgentHooks()
        self._receipts: WeakKeyDictionary[RunContextWrapper[Any], list[str]] = WeakKeyDictionary()
        for name in dir(self._inner):
            if name.startswith("on_") and name not in vars(Hooks):
                setattr(self, name, getattr(self._inner, name))

    async def on_llm_start(
        self, context: RunContextWrapper[Any], agent: Any, system_prompt: str | None, input_items: list[Any]
    ) -> None:
        self._rule.check()
        self._receipts[context] = self._replies.receipts_in(input_items)
        await self._inner.on_llm_start(context, agent, system_prompt, input_items)

    async def on_llm_end(self, context: RunContextWrapper[Any], agent: Any, response: ModelResponse) -> None:
        reply, receipts = uuid.uuid4().hex, self._receipts.pop(context, [])
        self._replies.answered.update(receipts)
        calls: list[Any] = [item for item in response.output if item.type == "function_call"]
        for position, call in enumerate(calls):
            stamp = _Stamp(reply=reply, position=position, receipts=receipts)
            call.provider_data = {**(getattr(call, "provider_data", None) or {}), _STAMP: stamp}
        await self._inner.on_llm_end(context, agent, response)
