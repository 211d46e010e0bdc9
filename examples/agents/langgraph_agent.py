"""A LangGraph agent that resumes from its checkpoint. `scenario.py` shows how to run it."""

import argparse
from collections.abc import Callable
from typing import Any

import ringfence
from langchain_core.messages import AIMessage, HumanMessage, ToolMessage
from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.sqlite import SqliteSaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.prebuilt.tool_node import ToolCallRequest
from langsmith import tracing_context

from incident_tools import STATE, open_ticket, page_on_call
from scenario import crash_point, next_step


def scripted_model(state: MessagesState) -> MessagesState:
    messages = state["messages"]
    step = next_step(messages[0].text, [each.text for each in messages if isinstance(each, ToolMessage)])
    if isinstance(step, str):
        return {"messages": [AIMessage(step)]}
    call = {"name": step.name, "args": step.arguments, "id": step.id}
    return {"messages": [AIMessage("", tool_calls=[call])]}


def crash_before_checkpoint(request: ToolCallRequest, execute: Callable[[ToolCallRequest], Any]) -> Any:
    result = execute(request)
    crash_point(f"after:{request.tool_call['name']}")
    return result


def handle(alert: str) -> str:
    builder = StateGraph(MessagesState)
    builder.add_node("model", scripted_model)
    builder.add_node("tools", ToolNode([open_ticket, page_on_call], wrap_tool_call=crash_before_checkpoint))
    builder.add_edge(START, "model")
    builder.add_conditional_edges("model", tools_condition)
    builder.add_edge("tools", "model")

    STATE.mkdir(parents=True, exist_ok=True)
    with SqliteSaver.from_conn_string(str(STATE / "langgraph.db")) as saver, tracing_context(enabled=False):
        graph = builder.compile(checkpointer=saver)
        config: RunnableConfig = {"configurable": {"thread_id": alert}}
        # Without input, the graph continues from its last checkpoint.
        start = None if graph.get_state(config).values else MessagesState(messages=[HumanMessage(alert)])
        return str(graph.invoke(start, config, durability="sync")["messages"][-1].text)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("alert", help="ID of the alert to handle or resume")
    try:
        print(handle(parser.parse_args().alert))
    except ringfence.Error as error:
        raise SystemExit(f"stopped: {error}") from None
