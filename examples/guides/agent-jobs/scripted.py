"""Stands in for a model on each framework. It lowers a price by 10%, and reads again if it is told to."""

import re
from collections.abc import Sequence
from typing import Any

import httpx


def plan(results: Sequence[object]) -> list[tuple[str, dict[str, int]]]:
    """Return the calls of the next reply."""
    last = re.sub(r"^\[receipt .*\n", "", str(results[-1])) if results else "Read "
    if results:
        print(last)
    if "Read " in last or last.startswith("Not sent."):
        return [("get_price", {"id": 1})]
    if not (price := re.search(r"costs (\d+)", last)):
        return []

    # Ann doubles the original price while the model thinks.
    if price[1] == "100":
        ann = {"Authorization": "Bearer ann-token"}
        httpx.put("http://127.0.0.1:8080/products/1", json={"cents": 200}, headers=ann).raise_for_status()
    return [("set_price", {"id": 1, "cents": int(price[1]) * 9 // 10})]


def langchain_model() -> Any:
    from langchain_core.language_models import BaseChatModel
    from langchain_core.messages import AIMessage
    from langchain_core.outputs import ChatGeneration, ChatResult

    class Model(BaseChatModel):
        @property
        def _llm_type(self) -> str:
            return "scripted"

        def bind_tools(self, *_: Any, **__: Any) -> Any:
            return self

        def _generate(self, messages: Any, *_: Any, **__: Any) -> ChatResult:
            results = [each.content for each in messages if each.type == "tool"]
            calls = [{"name": name, "args": args, "id": str(len(results))} for name, args in plan(results)]
            return ChatResult(generations=[ChatGeneration(message=AIMessage("", tool_calls=calls))])

    return Model()


def pydantic_model(*tools: str) -> Any:
    """With `tools`, the model instead calls each of those in turn."""
    from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
    from pydantic_ai.models.function import FunctionModel

    def reply(messages: list[Any], _: object) -> ModelResponse:
        results = [
            part.content for each in messages for part in each.parts if part.part_kind == "tool-return"
        ]
        planned = [(name, {}) for name in tools[len(results) :][:1]] if tools else plan(results)
        calls: list[Any] = [ToolCallPart(name, args) for name, args in planned]
        return ModelResponse(calls or [TextPart("Done.")])

    return FunctionModel(reply)


def openai_model() -> Any:
    from agents import set_tracing_disabled
    from agents.testing import ModelCall, ModelStep, ScriptedModel, assistant_message, function_call

    def reply(call: ModelCall) -> ModelStep:
        results = [each["output"] for each in call.input if "output" in each]
        calls = [function_call(name, args, call_id=f"call-{len(results)}") for name, args in plan(results)]
        return ModelStep(calls or [assistant_message("Done.")])

    set_tracing_disabled(True)
    return ScriptedModel([ModelStep.respond(reply)] * 5)
