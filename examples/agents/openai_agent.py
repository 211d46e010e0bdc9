"""An OpenAI Agents SDK agent that resumes from its session. `scenario.py` shows how to run it."""

import argparse
import asyncio
from contextlib import closing

import ringfence
from agents import (
    Agent,
    RunHooks,
    Runner,
    SQLiteSession,
    Tool,
    UserError,
    function_tool,
    set_tracing_disabled,
)
from agents.testing import ModelCall, ModelStep, ScriptedModel, assistant_message, function_call

from incident_tools import STATE, open_ticket, page_on_call
from scenario import STEPS, crash_point, next_step


def scripted_reply(call: ModelCall) -> ModelStep:
    results = [item["output"] for item in call.input if item.get("type") == "function_call_output"]
    step = next_step(call.input[0]["content"], results)
    if isinstance(step, str):
        return ModelStep([assistant_message(step)])
    return ModelStep([function_call(step.name, step.arguments, call_id=step.id)])


class CrashBeforeSave(RunHooks[None]):
    async def on_tool_end(self, context: object, agent: object, tool: Tool, result: object) -> None:
        crash_point(f"after:{tool.name}")


async def handle(alert: str) -> str:
    agent = Agent[None](
        name="incident",
        instructions="Open a ticket for the alert, then page the on-call engineer.",
        model=ScriptedModel([ModelStep.respond(scripted_reply)] * (len(STEPS) + 1)),
        # By default the model would see an unknown outcome as a failure, and might work around it.
        tools=[function_tool(tool, failure_error_function=None) for tool in (open_ticket, page_on_call)],
    )
    STATE.mkdir(parents=True, exist_ok=True)
    with closing(SQLiteSession(alert, STATE / "openai.db")) as session:
        resuming = bool(await session.get_items())
        result = await Runner.run(agent, [] if resuming else alert, session=session, hooks=CrashBeforeSave())
    return str(result.final_output)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("alert", help="ID of the alert to handle or resume")
    set_tracing_disabled(True)
    try:
        print(asyncio.run(handle(parser.parse_args().alert)))
    except UserError as error:
        # The runner wraps a tool's exception.
        if isinstance(error.__cause__, ringfence.Error):
            raise SystemExit(f"stopped: {error.__cause__}") from None
        raise
