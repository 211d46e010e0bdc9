from typing import Any

from langchain.agents import create_agent
from langchain.agents.middleware import AgentMiddleware
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import ToolMessage
from langchain_core.outputs import ChatGeneration, ChatResult
from langgraph.errors import GraphInterrupt
from ringfence.agents.langgraph import AgentJob

from . import on_langgraph
from .common import Task


class Model(BaseChatModel):
    task: Any

    @property
    def _llm_type(self) -> str:
        return "scripted"

    def bind_tools(self, *_: Any, **__: Any) -> Any:
        return self

    def _generate(self, messages: Any, *_: Any, **__: Any) -> ChatResult:
        return ChatResult(generations=[ChatGeneration(message=on_langgraph.reply(self.task, messages))])


def _report(request: Any, error: Exception) -> ToolMessage:
    if isinstance(error, GraphInterrupt):
        raise error
    return ToolMessage(str(error), tool_call_id=request.tool_call["id"], status="error")


class ErrorsToModel(AgentMiddleware[Any, Any]):
    def wrap_tool_call(self, request: Any, handler: Any) -> Any:
        try:
            return handler(request)
        except Exception as error:
            return _report(request, error)

    async def awrap_tool_call(self, request: Any, handler: Any) -> Any:
        try:
            return await handler(request)
        except Exception as error:
            return _report(request, error)


def build(task: Task, job: AgentJob[Any] | None, saver: Any = None) -> Any:
    return create_agent(
        Model(task=task),
        on_langgraph.tools_of(task, lambda: build(task, job)),
        middleware=[ErrorsToModel(), *([job.middleware] if job else [])],
        checkpointer=saver if task.checkpoints else None,
    )


def run(task: Task, job: AgentJob[Any] | None) -> Any:
    return on_langgraph.run(task, job, build)
