import asyncio
import json
from typing import Any

from agents import Agent, Runner, RunState, SQLiteSession, function_tool
from agents.testing import ModelCall, ModelStep, ScriptedModel, assistant_message, function_call
from ringfence.agents.openai import AgentJob

from .common import Task

MAX_TURNS = 60


def build(task: Task, job: AgentJob[Any] | None) -> Agent[Any]:
    def reply(call: ModelCall) -> ModelStep:
        calls = [(each["name"], json.loads(each["arguments"])) for each in call.input if "arguments" in each]
        results = [each["output"] for each in call.input if "output" in each]
        items = [function_call(c["name"], c["args"], call_id=c["id"]) for c in task.ask(calls, results)]
        return ModelStep(items or [assistant_message("done")])

    def agent(name: str, tools: list[Any]) -> Agent[Any]:
        plain = Agent[Any](
            name=name, model=ScriptedModel([ModelStep.respond(reply)] * MAX_TURNS), tools=tools
        )
        return job.wrap(plain) if job else plain

    tools = [function_tool(each, failure_error_function=lambda _, error: str(error)) for each in task.tools]
    helper = agent("helper", tools).as_tool("helper", "Run a sub-agent.")
    return agent("main", [*tools, helper, function_tool(task.ship, needs_approval=True)])


async def drive(task: Task, agent: Agent[Any]) -> Any:
    session = SQLiteSession("order", f"{task.store}.db") if task.checkpoints else None

    async def turn(start: Any) -> Any:
        if not task.variant:
            return await Runner.run(agent, start, session=session, max_turns=MAX_TURNS)
        result = Runner.run_streamed(agent, start, session=session, max_turns=MAX_TURNS)
        async for _ in result.stream_events():
            pass
        return result

    async def approve(stored: str) -> Any:
        state = await RunState.from_string(agent, stored)
        for each in state.get_interruptions():
            state.approve(each)
        return await turn(state)

    result = await (approve(stored) if (stored := task.load()) else turn("go"))
    while result.interruptions:
        task.keep(stored := result.to_state().to_string())
        if not task.approved:
            break
        result = await approve(stored)
    return result


def run(task: Task, job: AgentJob[Any] | None) -> Any:
    return asyncio.run(drive(task, build(task, job)))
