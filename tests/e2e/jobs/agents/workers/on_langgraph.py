import asyncio
from typing import Any

from langchain_core.messages import AIMessage, HumanMessage, ToolMessage
from langgraph.checkpoint.sqlite import SqliteSaver
from langgraph.checkpoint.sqlite.aio import AsyncSqliteSaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.types import Command, interrupt
from ringfence.agents.langgraph import AgentJob

from .common import Task

CONFIG: Any = {"configurable": {"thread_id": "order"}, "recursion_limit": 100}


def reply(task: Task, messages: Any) -> AIMessage:
    calls = [(call["name"], call["args"]) for each in messages for call in getattr(each, "tool_calls", ())]
    results = [str(each.text) for each in messages if isinstance(each, ToolMessage)]
    return AIMessage("", tool_calls=task.ask(calls, results))


def tools_of(task: Task, sub_agent: Any) -> list[Any]:
    def ship() -> str:
        """Ship the order."""
        if task.checkpoints or not task.approved:
            interrupt("Ship?")
        return task.ship()

    def helper(input: str) -> str:
        """Run a sub-agent."""
        sub_agent().invoke({"messages": [HumanMessage(input)]})
        return "done"

    return [*task.tools, ship, helper]


def build(task: Task, job: AgentJob[Any] | None, saver: Any = None) -> Any:
    def model(state: MessagesState) -> MessagesState:
        return {"messages": [reply(task, state["messages"])]}

    node: Any = job.tool_node if job else ToolNode
    builder = StateGraph(MessagesState).add_node("model", model)
    builder.add_node("tools", node(tools_of(task, lambda: build(task, job)), handle_tool_errors=True))
    builder.add_edge(START, "model").add_conditional_edges("model", tools_condition).add_edge(
        "tools", "model"
    )
    return builder.compile(checkpointer=saver if task.checkpoints else None)


def drive(task: Task, invoke: Any, has_checkpoint: bool) -> Any:
    result = invoke(None if has_checkpoint and not task.chat else {"messages": [HumanMessage("go")]})
    while task.approved and "__interrupt__" in result:
        result = invoke(Command(resume=True))
    return result


def run(task: Task, job: AgentJob[Any] | None, build: Any = build) -> Any:
    async def ainvoke(start: Any) -> Any:
        async with AsyncSqliteSaver.from_conn_string(task.store) as saver:
            return await build(task, job, saver).ainvoke(start, CONFIG)

    def invoke(start: Any) -> Any:
        return asyncio.run(ainvoke(start)) if task.variant else build(task, job, saver).invoke(start, CONFIG)

    with SqliteSaver.from_conn_string(task.store) as saver:
        return drive(task, invoke, saver.get(CONFIG) is not None)
