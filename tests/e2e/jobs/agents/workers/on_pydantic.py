from dataclasses import dataclass
from typing import Any

from pydantic_ai import Agent, DeferredToolRequests, DeferredToolResults, Tool
from pydantic_ai.capabilities import AbstractCapability
from pydantic_ai.exceptions import ToolFailed
from pydantic_ai.messages import ModelMessagesTypeAdapter, ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import FunctionModel
from ringfence.agents.pydantic_ai import AgentJob

from .common import Task


class ErrorsToModel(AbstractCapability[Any]):
    async def on_tool_execute_error(self, ctx: Any, *, error: Exception, **_: Any) -> Any:
        raise ToolFailed(str(error)) from error


@dataclass
class Checkpoints(AbstractCapability[Any]):
    """Stores the messages after each reply, so that a retry runs its calls again."""

    task: Task

    async def before_node_run(self, ctx: Any, *, node: Any) -> Any:
        if Agent.is_call_tools_node(node) and isinstance(ctx.messages[-1], ModelResponse):
            self.task.keep(ModelMessagesTypeAdapter.dump_json(ctx.messages).decode())
        return node


def run(task: Task, job: AgentJob[Any] | None) -> Any:
    def model(messages: list[Any], _: object) -> ModelResponse:
        parts = [part for message in messages for part in message.parts]
        calls = [(part.tool_name, part.args) for part in parts if isinstance(part, ToolCallPart)]
        results = [str(part.content) for part in parts if part.part_kind in ("tool-return", "retry-prompt")]
        reply: list[Any] = [ToolCallPart(c["name"], c["args"], c["id"]) for c in task.ask(calls, results)]
        return ModelResponse(reply or [TextPart("done")], provider_response_id="same")

    async def helper(input: str) -> str:
        return str((await agent.run(input)).output)

    agent: Agent[None, Any] = Agent(
        FunctionModel(model),
        tools=[*task.tools, helper, Tool(task.ship, requires_approval=True)],
        output_type=[str, DeferredToolRequests],
        capabilities=[ErrorsToModel(), Checkpoints(task), *([job.capability] if job else [])],
    )
    history = ModelMessagesTypeAdapter.validate_json(task.load() or "[]")
    result = agent.run_sync(None if history and not task.chat else "go", message_history=history)
    while task.approved and isinstance(result.output, DeferredToolRequests):
        history = ModelMessagesTypeAdapter.validate_json(result.all_messages_json())
        approvals = DeferredToolResults(
            approvals={call.tool_call_id: True for call in result.output.approvals}
        )
        result = agent.run_sync(message_history=history, deferred_tool_results=approvals)
    if task.chat:
        task.keep(result.all_messages_json().decode())
    return result
