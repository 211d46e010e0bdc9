"""A pydantic-ai agent that starts again after a crash. `scenario.py` shows how to run it."""

import argparse
from typing import Any

import pydantic_ai
import ringfence
from pydantic_ai import Agent, RunContext
from pydantic_ai.capabilities import AbstractCapability
from pydantic_ai.messages import ModelMessage, ModelResponse, TextPart, ToolCallPart, ToolReturnPart
from pydantic_ai.models.function import AgentInfo, FunctionModel

from incident_tools import STATE, open_ticket, page_on_call
from scenario import crash_point, next_step


class CrashBeforeReply(AbstractCapability[None]):
    async def after_tool_execute(
        self, ctx: RunContext[None], *, call: ToolCallPart, tool_def: object, args: object, result: Any
    ) -> Any:
        crash_point(f"after:{call.tool_name}")
        return result


def handle(alert: str) -> str:
    def scripted_reply(messages: list[ModelMessage], _: AgentInfo) -> ModelResponse:
        parts = [part for message in messages for part in message.parts]
        step = next_step(alert, [str(part.content) for part in parts if isinstance(part, ToolReturnPart)])
        if isinstance(step, str):
            return ModelResponse([TextPart(step)])
        return ModelResponse([ToolCallPart(step.name, step.arguments, step.id)])

    agent = Agent[None, str](
        FunctionModel(scripted_reply),
        instructions="Open a ticket for the alert, then page the on-call engineer.",
        tools=[open_ticket, page_on_call],
        capabilities=[CrashBeforeReply()],
    )
    STATE.mkdir(parents=True, exist_ok=True)
    # The agent saves no messages. After a crash it calls every tool again, and finished calls are replayed.
    return agent.run_sync(alert).output


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("alert", help="ID of the alert to handle")
    # The banner checks online for a newer release. Instrumentation is off by default.
    pydantic_ai.BANNER_ENABLED = False
    try:
        print(handle(parser.parse_args().alert))
    except ringfence.Error as error:
        raise SystemExit(f"stopped: {error}") from None
