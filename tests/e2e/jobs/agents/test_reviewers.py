"""A person answers a tool call in place of the tool. Each test imports its own framework."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
import ringfence
from ringfence._common.log import warn_once

from .runs import Workers
from .test_adapters import graph_of, lease, offline, openai_model, pay, reply_with

__all__ = ["lease", "offline"]

CONFIG = {"configurable": {"thread_id": "1"}}
FEEDBACK = "Ask the customer first."


def reviewed_graph(job, saver, **fields):
    from langgraph.graph import END, START, MessagesState, StateGraph
    from langgraph.types import Command, interrupt

    def review(state):
        [call] = state["messages"][-1].tool_calls
        if not (feedback := interrupt(call)["feedback"]):
            return Command(goto="tools")
        message = {"role": "tool", "content": feedback, "name": call["name"], "tool_call_id": call["id"]}
        return Command(goto=END, update={"messages": [message | fields]})

    builder = StateGraph(MessagesState).add_node(review).add_node("tools", job.tool_node([pay]))
    return builder.add_edge(START, "review").compile(checkpointer=saver)


@pytest.mark.parametrize("fields", [{}, pytest.param({"status": "error"}, marks=pytest.mark.matrix)], ids=str)
def test_langgraph_finishes_after_feedback(shop, order, caplog, fields):
    from langgraph.checkpoint.memory import InMemorySaver
    from langgraph.types import Command
    from ringfence.agents.langgraph import AgentJob

    warn_once.cache_clear()
    saver = InMemorySaver()
    with shop.client.take(order.assignment) as first:
        job = AgentJob(first)
        graph = reviewed_graph(job, saver, **fields)
        graph.invoke(reply_with("pay"), CONFIG)
        job.finish(graph.invoke(Command(resume={"feedback": FEEDBACK}), CONFIG))
    assert order.is_finished and ('the status "error"' in caplog.text) == (not fields)


@pytest.mark.matrix
def test_langgraph_finishes_with_a_snapshot_that_a_reviewer_has_edited(lease, order):
    from langchain_core.messages import ToolMessage
    from langgraph.checkpoint.memory import InMemorySaver
    from ringfence.agents.langgraph import AgentJob

    job = AgentJob(lease)
    graph = graph_of(job.tool_node([pay]), checkpointer=InMemorySaver(), interrupt_before=["tools"])
    graph.invoke(reply_with("pay"), CONFIG)
    graph.update_state(CONFIG, {"messages": [ToolMessage(FEEDBACK, name="pay", tool_call_id="pay")]}, "tools")
    job.finish(graph.get_state(CONFIG))
    assert order.is_finished


@pytest.mark.parametrize(
    "bypass",
    ["node", *(pytest.param(each, marks=pytest.mark.matrix) for each in ("async", "by hand", "thread"))],
)
def test_langgraph_still_refuses_a_tool_that_has_run_without_the_wrapper(lease, bypass):
    from langchain_core.messages import ToolMessage
    from langchain_core.tools import tool
    from langgraph.prebuilt import ToolNode
    from ringfence.agents.langgraph import AgentJob

    def by_hand(_):
        return {"messages": [ToolMessage(str(tool(pay).invoke({})), name="pay", tool_call_id="pay")]}

    job = AgentJob(lease)
    job.tool_node([pay])
    graph, state = graph_of(by_hand if bypass == "by hand" else ToolNode([pay])), reply_with("pay")
    if bypass == "thread":
        with ThreadPoolExecutor() as pool:
            result = pool.submit(graph.invoke, state).result()
    else:
        result = asyncio.run(graph.ainvoke(state)) if bypass == "async" else graph.invoke(state)
    with pytest.raises(ringfence.StepError, match=r'without a receipt.*the status "error"'):
        job.finish(result)


@pytest.mark.matrix
@pytest.mark.parametrize("decision", ["respond", "reject"])
def test_langchain_finishes_after_an_answer(lease, order, caplog, decision):
    from langchain.agents import create_agent
    from langchain.agents.middleware import HumanInTheLoopMiddleware
    from langchain_core.language_models.fake_chat_models import GenericFakeChatModel
    from langgraph.checkpoint.memory import InMemorySaver
    from langgraph.types import Command
    from ringfence.agents.langgraph import AgentJob

    class Model(GenericFakeChatModel):
        def bind_tools(self, *_, **__):
            return self

    warn_once.cache_clear()
    job, model = AgentJob(lease), Model(messages=iter([*reply_with("pay")["messages"], "done"]))
    middleware = [HumanInTheLoopMiddleware({"pay": {"allowed_decisions": [decision]}}), job.middleware]
    agent = create_agent(model, [pay], middleware=middleware, checkpointer=InMemorySaver())
    agent.invoke({"messages": ["Pay."]}, CONFIG)
    job.finish(agent.invoke(Command(resume={"decisions": [{"type": decision, "message": FEEDBACK}]}), CONFIG))
    assert order.is_finished and "without a receipt" not in caplog.text


@pytest.mark.matrix
@pytest.mark.parametrize("answer", ["denial", "result"])
def test_pydantic_ai_finishes_after_an_answer(lease, order, answer):
    from pydantic_ai import Agent, DeferredToolRequests, DeferredToolResults, Tool, ToolDenied
    from pydantic_ai.models.test import TestModel
    from ringfence.agents.pydantic_ai import AgentJob

    job, tools = AgentJob(lease), [Tool(pay, requires_approval=True)]
    agent = Agent(
        TestModel(), tools=tools, output_type=[str, DeferredToolRequests], capabilities=[job.capability]
    )
    stopped = asyncio.run(agent.run("Pay."))
    call = stopped.output.approvals[0].tool_call_id
    answers = (
        {"approvals": {call: ToolDenied(FEEDBACK)}} if answer == "denial" else {"calls": {call: FEEDBACK}}
    )
    results = DeferredToolResults(**answers)
    job.finish(asyncio.run(agent.run(message_history=stopped.all_messages(), deferred_tool_results=results)))
    assert order.is_finished


@pytest.mark.matrix
@pytest.mark.parametrize("is_stored", [False, True])
def test_openai_finishes_after_a_rejection(lease, order, is_stored):
    from agents import Agent, Runner, RunState, function_tool
    from ringfence.agents.openai import AgentJob

    async def run():
        state = (await Runner.run(agent, "Pay.")).to_state()
        if is_stored:
            state = await RunState.from_string(agent, state.to_string())
        state.reject(state.get_interruptions()[0], rejection_message=FEEDBACK)
        return await Runner.run(agent, state)

    job, tools = AgentJob(lease), [function_tool(pay, needs_approval=True)]
    agent = job.wrap(Agent("shop", model=openai_model("pay", ""), tools=tools))
    job.finish(asyncio.run(run()))
    assert order.is_finished


@pytest.mark.matrix
@pytest.mark.parametrize("answer", ["denial", "result"])
def test_the_ai_sdk_finishes_after_an_answer(shop, order, answer):
    replies = iter([[{"name": "ship", "args": {}}], []])
    with Workers(shop, "ai") as workers:
        workers.model = lambda calls, results: next(replies)
        assert workers.attempt(order, approved=True, answer=answer) == "finished"
    assert order.rows == []
