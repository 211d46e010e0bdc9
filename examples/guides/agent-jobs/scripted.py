"""Stands in for a model on each framework. It always starts from the top, and gives up after a rejection."""

from collections.abc import Sequence
from typing import Any


def plan(results: Sequence[object]) -> list[dict[str, Any]]:
    """Return the arguments of the next reply's calls of `act`."""
    if "rejected" in str(results):
        return []
    return [{"order": 7, "action": action} for action in ["reserve", "pay", "ship"][len(results) :][:1]]


def langgraph_model(state: Any) -> dict[str, Any]:
    from langchain_core.messages import AIMessage

    results = [each.content for each in state["messages"] if each.type == "tool"]
    calls = [{"name": "act", "args": args, "id": f"call-{len(results)}"} for args in plan(results)]
    return {"messages": [AIMessage("", tool_calls=calls)]}


def pydantic_model(pay_twice: bool = False) -> Any:
    from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
    from pydantic_ai.models.function import FunctionModel

    def reply(messages: list[Any], _: object) -> ModelResponse:
        results = [
            part.content for each in messages for part in each.parts if part.part_kind == "tool-return"
        ]
        if pay_twice:
            return ModelResponse([ToolCallPart("pay") if len(results) < 2 else TextPart("Done.")])
        calls: list[Any] = [ToolCallPart("act", args) for args in plan(results)]
        return ModelResponse(calls or [TextPart("Done.")])

    return FunctionModel(reply)


def openai_model() -> Any:
    from agents import set_tracing_disabled
    from agents.testing import ModelCall, ModelStep, ScriptedModel, assistant_message, function_call

    def reply(call: ModelCall) -> ModelStep:
        results = [each["output"] for each in call.input if "output" in each]
        calls = [function_call("act", args, call_id=f"call-{len(results)}") for args in plan(results)]
        return ModelStep(calls or [assistant_message("Done.")])

    set_tracing_disabled(True)
    return ScriptedModel([ModelStep.respond(reply)] * 4)
