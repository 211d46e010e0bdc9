"""Features of single frameworks. Each test imports its own, so that collecting them takes no time."""

import asyncio
import importlib
import sys
import threading
from contextlib import suppress
from uuid import uuid4

import pytest
import ringfence
from ringfence._common.log import warn_once
from ringfence.agents import ToolCall, Unfinished

from .runs import Workers
from .shop import OFFLINE, throttle

MCP_SERVER = """
from mcp.server.mcpserver import MCPServer

server = MCPServer("shop")

@server.tool()
def pay(fails: bool) -> str:
    assert not fails
    return "paid"

server.run()
"""


@pytest.fixture(autouse=True)
def offline(monkeypatch):
    for name, value in OFFLINE.items():
        monkeypatch.setenv(name, value)


@pytest.fixture
def lease(shop, order, cleanup):
    lease = shop.client.take(order.assignment, ttl=60).acquire()
    cleanup.callback(lease.release)
    return lease


def graph_of(node, **options):
    from langgraph.graph import START, MessagesState, StateGraph

    return StateGraph(MessagesState).add_node("tools", node).add_edge(START, "tools").compile(**options)


def reply_with(*tools):
    from langchain_core.messages import AIMessage

    calls = [{"name": name, "args": {}, "id": name} for name in tools]
    return {"messages": [AIMessage("", id="reply", tool_calls=calls)]}


def test_langgraph_replays_a_command_inside_the_programs_wrapper(lease, order):
    from langchain_core.messages import ToolMessage
    from langgraph.checkpoint.memory import InMemorySaver
    from langgraph.prebuilt import ToolRuntime
    from langgraph.types import Command
    from ringfence.agents.langgraph import AgentJob

    def pay(runtime: ToolRuntime):
        """Pay."""
        order.rows.append("pay")
        return Command(
            update={"messages": [ToolMessage("paid", artifact=7, tool_call_id=runtime.tool_call_id)]}
        )

    job, config = AgentJob(lease), {"configurable": {"thread_id": "1"}}
    node = job.tool_node([pay], wrap_tool_call=lambda request, execute: execute(request) and execute(request))
    graph = graph_of(node, checkpointer=InMemorySaver(), interrupt_before=["tools"])
    for stopped in (graph.invoke(reply_with("pay"), config), graph.get_state(config)):
        with pytest.raises(Unfinished):
            job.finish(stopped)

    message = graph.invoke(None, config)["messages"][-1]
    assert (message.content, message.artifact) == ("paid", 7) and message.response_metadata
    job.finish(graph.get_state(config))
    assert order.rows == ["pay"] and order.is_finished


def test_langgraph_counts_a_handled_error_as_a_failure(lease):
    from langchain_core.tools import StructuredTool, ToolException
    from ringfence.agents.langgraph import AgentJob

    def pay():
        """Pay."""
        raise ToolException("declined")

    job = AgentJob(lease, guarded=True)
    result = graph_of(job.tool_node([StructuredTool.from_function(pay, handle_tool_error=True)])).invoke(
        reply_with("pay")
    )
    assert result["messages"][-1].content == "declined"
    with pytest.raises(Unfinished, match="failed calls of pay"):
        job.finish(result)


def test_a_cancellation_under_an_async_lease_loses_no_call(shop, order):
    from ringfence.agents.langgraph import AgentJob

    started = asyncio.Event()

    async def pay():
        """Pay."""
        started.set()
        await asyncio.Future()

    async def ship():
        """Ship."""

    async def work():
        client = ringfence.AsyncClient(shop.env["RINGFENCE_URL"], shop.env["RINGFENCE_TOKEN"])
        async with client, client.take(order.assignment, ttl=60) as lease:
            job = AgentJob(lease, guarded=True)
            run = asyncio.create_task(graph_of(job.tool_node([pay, ship])).ainvoke(reply_with("pay", "ship")))
            await started.wait()
            run.cancel()
            with suppress(asyncio.CancelledError):
                await run
            await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)

            with pytest.raises(Unfinished, match="failed calls of pay, ship"):
                await job.finish({})
            await job.finish({}, dismiss=lambda _: True)

    asyncio.run(work())
    assert order.is_finished


@pytest.mark.matrix
def test_pydantic_ai_waits_for_a_tool_that_has_timed_out(lease, shop, order):
    from pydantic_ai import Agent, Tool
    from pydantic_ai.capabilities import AbstractCapability
    from pydantic_ai.models.test import TestModel
    from ringfence.agents.pydantic_ai import AgentJob

    from harness.api import HTTP

    timed_out = threading.Event()

    class Observer(AbstractCapability):
        async def wrap_tool_execute(self, ctx, *, args, handler, **_):
            try:
                return await handler(args)
            finally:
                timed_out.set()

    def pay():
        assert timed_out.wait(60)
        auth = ringfence.GatewayAuth(lease, url=shop.front.url)
        HTTP.post(f"{order.url}/rows", json={"action": "pay"}, auth=auth)

    job = AgentJob(lease, guarded=True)
    agent = Agent(TestModel(), tools=[Tool(pay, timeout=0.5)], capabilities=[job.capability, Observer()])
    assert job.finish(agent.run_sync("Pay.")) == [] and order.rows == ["pay"]


@pytest.mark.matrix_except("True")
@pytest.mark.parametrize("fails", [False, True])
def test_openai_wraps_the_mcp_tools_behind_a_handoff(lease, shop, order, fails):
    from agents import Agent, RunConfig, Runner, handoff
    from agents.mcp import MCPServerStdio
    from agents.testing import ModelStep, ScriptedModel, assistant_message, function_call
    from ringfence.agents.openai import AgentJob

    calls = [("transfer_to_billing", {}), ("pay", {"fails": False}), ("pay", {"fails": fails})]
    steps = [ModelStep([function_call(*call, call_id=f"call-{n}")]) for n, call in enumerate(calls)]
    config = RunConfig(ScriptedModel([*steps, ModelStep([assistant_message("done")])]), tracing_disabled=True)
    job = AgentJob(lease)

    async def run():
        command = {"command": sys.executable, "args": ["-c", MCP_SERVER], "env": {"HOME": shop.env["HOME"]}}
        async with MCPServerStdio(command, client_session_timeout_seconds=120) as server:
            agent = Agent("triage", handoffs=[handoff(Agent("billing", mcp_servers=[server]))])
            return await Runner.run(job.wrap(agent), "Pay.", run_config=config)

    asyncio.run(run())
    outcomes = [entry["outcome"] for entry in shop.client.get_job(order.assignment)["history"]]
    assert outcomes == ["done", "unknown" if fails else "done"]


def openai_model(*replies):
    from agents.testing import ModelStep, ScriptedModel, assistant_message, function_call

    items = (
        function_call(each, {}, call_id=uuid4().hex) if each else assistant_message("done")
        for each in replies
    )
    return ScriptedModel([ModelStep([item]) for item in items])


def pay():
    """Pay."""
    return {"paid": 7}


@pytest.mark.parametrize("framework", ["langgraph", "openai"])
@pytest.mark.parametrize("is_given", [True, False])
def test_a_tool_that_has_run_without_the_wrapper_is_noticed(lease, order, caplog, framework, is_given):
    warn_once.cache_clear()
    job = importlib.import_module(f"ringfence.agents.{framework}").AgentJob(lease)
    if framework == "langgraph":
        from langgraph.prebuilt import ToolNode

        job.tool_node([pay] if is_given else [])
        result = graph_of(ToolNode([pay])).invoke(reply_with("pay"))
    else:
        from agents import Agent, Runner, function_tool

        agent = Agent("shop", model=openai_model("pay", ""), tools=[function_tool(pay)])
        job.wrap(agent if is_given else Agent("other"))
        result = asyncio.run(Runner.run(agent, "Pay."))

    with suppress(ringfence.StepError):
        job.finish(result)
    assert order.is_finished == ("without a receipt" in caplog.text) == (not is_given)


def test_langgraph_accepts_results_from_before_the_run(lease, order):
    from langchain_core.messages import HumanMessage, ToolMessage
    from ringfence.agents.langgraph import AgentJob

    job, earlier = (
        AgentJob(lease),
        [ToolMessage("paid", name="pay", tool_call_id="old"), HumanMessage("Again.")],
    )
    job.finish(graph_of(job.tool_node([pay])).invoke({"messages": earlier + reply_with("pay")["messages"]}))
    assert order.is_finished


@pytest.mark.matrix_except("function")
@pytest.mark.parametrize("behavior", ["first", "named", "function"])
def test_openai_continues_with_the_last_agent_and_returns_no_receipt(shop, order, behavior):
    from agents import Agent, Runner, ToolsToFinalOutputResult, function_tool
    from ringfence.agents.openai import AgentJob

    stop = {
        "first": "stop_on_first_tool",
        "named": {"stop_at_tool_names": ["pay"]},
        "function": lambda _, results: ToolsToFinalOutputResult(True, {"paid": results[0].output["paid"]}),
    }[behavior]
    billing = Agent(
        "billing", model=openai_model("pay", "pay"), tools=[function_tool(pay)], tool_use_behavior=stop
    )
    agent, items = Agent("triage", model=openai_model("transfer_to_billing"), handoffs=[billing]), []
    for _ in range(2):
        with shop.client.take(order.assignment, ttl=60) as lease:
            job = AgentJob(lease)
            result = asyncio.run(Runner.run(job.wrap(agent), [*items, {"role": "user", "content": "Pay."}]))
            job.finish(result)
        assert result.final_output == str(pay())
        assert len(shop.client.get_job(order.assignment)["history"]) == 1
        agent, items = result.last_agent, result.to_input_list()
        order.assign_next()


def test_openai_refuses_a_release_that_has_changed_a_private_name(lease, monkeypatch):
    from agents import Agent
    from ringfence.agents.openai import AgentJob

    monkeypatch.setattr("agents.tool._SYNC_FUNCTION_TOOL_MARKER", "renamed")
    with pytest.raises(ringfence.ConfigurationError, match="synchronous tool"):
        AgentJob(lease).wrap(Agent("shop"))


@pytest.mark.parametrize("is_sync", [False, True])
@pytest.mark.parametrize("is_deferred", [False, True])
def test_pydantic_ai_finishes_only_after_a_whole_stream(lease, order, is_sync, is_deferred):
    from pydantic_ai import Agent, DeferredToolRequests, Tool
    from pydantic_ai.models.test import TestModel
    from ringfence.agents.pydantic_ai import AgentJob

    job, tools = AgentJob(lease), [Tool(pay, requires_approval=is_deferred)]
    agent = Agent(
        TestModel(), tools=tools, output_type=[str, DeferredToolRequests], capabilities=[job.capability]
    )

    async def stream():
        async with agent.run_stream("Pay.") as result:
            with pytest.raises(Unfinished):
                job.finish(result)
            await result.get_output()
        return result

    def stream_sync():
        with agent.run_stream_sync("Pay.") as result:
            with pytest.raises(Unfinished):
                job.finish(result)
            result.get_output()
        return result

    with suppress(Unfinished):
        job.finish(stream_sync() if is_sync else asyncio.run(stream()))
    assert order.is_finished != is_deferred


@pytest.mark.parametrize("cause", ["arguments", "throttled", "timeout"])
def test_pydantic_ais_retry_is_a_refusal_only_before_a_write(lease, shop, order, cause):
    from pydantic_ai import Agent, ModelRetry, Tool
    from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
    from pydantic_ai.models.function import FunctionModel
    from ringfence.agents.pydantic_ai import AgentJob

    from harness.api import HTTP

    async def pay():
        if cause == "throttled":
            order.service_faults = [throttle]
            HTTP.post(f"{order.url}/rows", json={}, auth=ringfence.GatewayAuth(lease, url=shop.front.url))
        elif cause == "timeout":
            await asyncio.Future()
        raise ModelRetry("Try something else.")

    replies = iter([ToolCallPart("pay"), TextPart("done")])
    tool = Tool(pay, timeout=0.01 if cause == "timeout" else None)
    agent = Agent(FunctionModel(lambda *_: ModelResponse([next(replies)])), tools=[tool])
    job = AgentJob(lease, guarded=True)
    result = asyncio.run(agent.run("Pay.", capabilities=[job.capability]))
    with suppress(Unfinished):
        assert [call.state for call in job.finish(result)] == ["refused"]
    assert order.is_finished == (cause == "arguments")


def test_allow_unapplied_can_only_be_true(lease, order):
    from ringfence.agents.langgraph import AgentJob

    with pytest.raises(ringfence.InvalidRequest, match="handle the calls that `finish` returns"):
        AgentJob(lease, allow_unapplied=False)
    assert AgentJob(lease, allow_unapplied=True).finish({"messages": []}) == [] and order.is_finished


def test_pydantic_ais_retry_for_an_mcp_error_is_no_refusal(lease):
    from pydantic_ai import Agent, ModelRetry
    from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
    from pydantic_ai.models.function import FunctionModel
    from ringfence.agents.pydantic_ai import AgentJob

    def pay():
        # This stands for `MCPToolset`, which needs a package that the tests do not install.
        exec("raise ModelRetry('down')", {"__name__": "pydantic_ai.mcp", "ModelRetry": ModelRetry})

    replies = iter([ToolCallPart("pay"), TextPart("done")])
    agent = Agent(FunctionModel(lambda *_: ModelResponse([next(replies)])), tools=[pay])
    job = AgentJob(lease, guarded=True)
    with pytest.raises(Unfinished):
        job.finish(asyncio.run(agent.run("Pay.", capabilities=[job.capability])))


@pytest.mark.parametrize("framework", ["langgraph", "openai"])
@pytest.mark.parametrize("has_replied", [False, True])
def test_a_model_is_told_only_if_it_replies_to_the_notice(shop, order, framework, has_replied):
    from agents import Agent, Runner, function_tool
    from langchain_core.messages import AIMessage

    def pay():
        """Pay."""
        raise RuntimeError("try later")

    def attempt():
        with shop.client.take(order.assignment, ttl=60) as lease:
            module = importlib.import_module(f"ringfence.agents.{framework}")
            job = module.AgentJob(lease, guarded=True)
            if framework == "openai":
                behavior = "run_llm_again" if has_replied else "stop_on_first_tool"
                model, tools = openai_model("pay", ""), [function_tool(pay)]
                agent = job.wrap(Agent("shop", model=model, tools=tools, tool_use_behavior=behavior))
                return job.finish(asyncio.run(Runner.run(agent, "Pay.")))

            state = reply_with("pay")
            state["messages"][0].id = uuid4().hex
            state = graph_of(job.tool_node([pay], handle_tool_errors=True)).invoke(state)
            return job.finish({"messages": state["messages"] + [AIMessage("No.")] * has_replied})

    for _ in range(2):
        with suppress(Unfinished):
            assert attempt() == [ToolCall("pay", "{}", "")]
    assert order.is_finished == has_replied


def test_the_ai_sdk_does_not_finish_with_the_original_tools(shop, order):
    replies = iter([[{"name": "sql", "args": {}}], []])
    with Workers(shop, "ai") as workers:
        workers.model = lambda calls, results: next(replies)
        assert workers.attempt(order, bypassed=True) == "StepError"


@pytest.mark.parametrize("declaration", ["none", "no_effect", "guarded"])
def test_an_interrupt_may_follow_an_effect_unless_the_program_declares_otherwise(lease, order, declaration):
    from langgraph.checkpoint.memory import InMemorySaver
    from langgraph.errors import GraphInterrupt
    from langgraph.types import Command, interrupt
    from ringfence.agents.langgraph import AgentJob

    runs, config = [], {"configurable": {"thread_id": "1"}}

    def page() -> str:
        """Page the engineer on call."""
        runs.append("page")
        return str(interrupt("Escalate?"))

    options = {"none": {}, "no_effect": {"no_effect": GraphInterrupt}, "guarded": {"guarded": True}}
    job = AgentJob(lease, **options[declaration])
    graph = graph_of(job.tool_node([page]), checkpointer=InMemorySaver())
    assert graph.invoke(reply_with("page"), config)["__interrupt__"]

    if declaration == "none":
        with pytest.raises(ringfence.OutcomeUnknown, match="`no_effect`"):
            graph.invoke(Command(resume="yes"), config)
        assert runs == ["page"]
    else:
        job.finish(graph.invoke(Command(resume="yes"), config))
        assert runs == ["page"] * 2 and order.is_finished
