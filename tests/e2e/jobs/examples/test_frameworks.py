"""Run-once functions as the tools of real frameworks, with their contexts and their ways to retry a call.

The imports are inside the tests, because they take seconds.
"""

import asyncio
import functools
import uuid
from contextlib import closing
from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated

import pytest
import ringfence

from approvals.rules.tenant import Tenant
from harness import Cluster


@dataclass
class Refund:
    amount: Decimal


@pytest.fixture(autouse=True)
def offline(monkeypatch, tmp_path):
    for name in ("DO_NOT_TRACK", "PYDANTIC_AI_NO_BANNER", "OPENAI_AGENTS_DISABLE_TRACING"):
        monkeypatch.setenv(name, "1")
    for name in ("LANGSMITH_TRACING", "LANGSMITH_TRACING_V2", "LANGCHAIN_TRACING_V2"):
        monkeypatch.setenv(name, "false")
    monkeypatch.setenv("HOME", str(tmp_path))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, binaries):
    with closing(Cluster(tmp_path_factory.mktemp("frameworks"), binaries, 1)) as cluster:
        yield cluster.start()


@pytest.fixture
def tenant(cluster):
    return Tenant(cluster)


@pytest.fixture
def client(cluster, tenant):
    with ringfence.Client(cluster.urls, tenant.orchestrator.token) as client:
        yield client


@pytest.fixture
def once(client):
    return functools.partial(client.once, "order/{order}", "refund", slot="{order}")


def model_arguments(**arguments):
    """Return the command of a tool whose effect depends only on what the model has passed."""
    return {name: arguments[name] for name in ("order", "amount", "details") if name in arguments}


def recorded(client):
    return [(operation["state"], operation["command"]) for operation in client.operations()]


def tool_call(**arguments):
    from langchain_core.messages import AIMessage

    call = {"name": "refund", "args": arguments, "id": uuid.uuid4().hex}
    return {"messages": [AIMessage("", tool_calls=[call])]}


def tool_graph(tool):
    from langgraph.checkpoint.memory import InMemorySaver
    from langgraph.graph import START, MessagesState, StateGraph
    from langgraph.prebuilt import ToolNode
    from langgraph.store.memory import InMemoryStore

    builder = StateGraph(MessagesState).add_node("tools", ToolNode([tool])).add_edge(START, "tools")
    return builder.compile(checkpointer=InMemorySaver(), store=InMemoryStore())


def test_declared_langgraph_interrupt_keeps_the_slot_and_approval(client, tenant, once):
    from langgraph.errors import GraphInterrupt
    from langgraph.types import Command, interrupt

    tenant.set_rules({"scope": "order/**", "approval": "per_operation"})
    effects = []

    def approve(approval):
        tenant.approve(client.get_operation(approval["operation_id"]))

    @once(on_approval=approve, no_effect=GraphInterrupt)
    def refund(order: str) -> str:
        """Refund an order."""
        effects.append(interrupt("To which account?"))
        return "refunded"

    graph, config = tool_graph(refund), {"configurable": {"thread_id": "1"}}
    assert graph.invoke(tool_call(order="7"), config)["__interrupt__"][0].value == "To which account?"
    assert recorded(client) == [("queued", {"order": "7"})]
    assert graph.invoke(Command(resume="savings"), config)["messages"][-1].text == "refunded"
    assert effects == ["savings"] and len(list(client.approvals())) == 1


def test_langgraph_contexts_stay_out_of_the_command(client, once):
    from langchain_core.runnables import RunnableConfig
    from langchain_core.tools import InjectedToolCallId
    from langgraph.prebuilt import InjectedState, InjectedStore, ToolRuntime

    @once(command=model_arguments)
    def refund(
        order: str,
        details: Refund,
        config: RunnableConfig,
        runtime: ToolRuntime,
        state: Annotated[dict, InjectedState],
        store: Annotated[object, InjectedStore()],
        call_id: Annotated[str, InjectedToolCallId],
    ) -> str:
        """Refund an order."""
        return config["configurable"]["thread_id"]

    for thread in ("first", "second"):
        config = {"configurable": {"thread_id": thread}}
        result = tool_graph(refund).invoke(tool_call(order="7", details={"amount": "5"}), config)
        assert result["messages"][-1].text == "first"
    assert recorded(client) == [("succeeded", {"order": "7", "details": {"amount": "5"}})]


def test_function_with_a_context_needs_a_command(client, once):
    from langchain_core.runnables import RunnableConfig
    from langchain_core.tools import InjectedToolArg

    def refund(order: str, config: RunnableConfig) -> str:
        return config["configurable"]["user"]

    def with_handle(order: str, db: Annotated[object, InjectedToolArg]) -> None: ...

    ann, bob = ({"configurable": {"user": user}} for user in ("ann", "bob"))
    for function, argument in [(refund, ann), (with_handle, object())]:
        with pytest.raises(ringfence.InvalidRequest, match=r"framework's context.*`command=`"):
            once()(function)("7", argument)
    assert recorded(client) == []

    for_user = once(command=lambda order, config: [order, config["configurable"]["user"]])(refund)
    assert for_user("7", ann) == for_user("7", ann) == "ann"
    with pytest.raises(ringfence.Conflict, match="other arguments"):
        for_user("7", bob)


def test_data_that_a_langchain_application_injects_is_part_of_the_command(client, once):
    from langchain_core.tools import InjectedToolArg

    @once()
    def refund(order: str, user: Annotated[str, InjectedToolArg]):
        return user

    refund("7", "ann")
    assert recorded(client) == [("succeeded", {"order": "7", "user": "ann"})]


def pydantic_agent(tool, *amounts, **options):
    """Return an agent whose model tries the amounts in turn."""
    from pydantic_ai import Agent
    from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart, ToolReturnPart
    from pydantic_ai.models.function import FunctionModel

    def reply(messages, _):
        if isinstance(last := messages[-1].parts[-1], ToolReturnPart) and last.outcome == "success":
            return ModelResponse([TextPart(repr(last.content))])
        return ModelResponse([ToolCallPart("refund", {"order": "7", "amount": amounts[len(messages) // 2]})])

    return Agent(FunctionModel(reply), tools=[tool], retries=3, **options)


def test_pydantic_ai_model_retry_allows_corrected_arguments(client, once):
    from pydantic_ai import ModelRetry, RunContext

    effects = []

    @once(command=model_arguments, no_effect=ModelRetry)
    async def refund(context: RunContext[None], order: str, amount: Decimal) -> Refund:
        if amount > 10:
            raise ModelRetry("the order cost 10")
        effects.append(amount)
        return Refund(amount)

    for amounts in (["500", "500", "5"], ["5"]):
        assert pydantic_agent(refund, *amounts).run_sync("refund").output == repr(Refund(Decimal(5)))
    assert effects == [5]
    assert recorded(client) == [
        ("canceled", {"order": "7", "amount": "500"}),
        ("succeeded", {"order": "7", "amount": "5"}),
    ]


def test_only_no_effect_lets_a_function_run_again_after_model_retry(once):
    from pydantic_ai import ModelRetry

    calls = []

    def refund(order):
        calls.append(order)
        raise ModelRetry("try again")

    for order, no_effect, second in [("7", None, ringfence.OutcomeUnknown), ("8", ModelRetry, ModelRetry)]:
        for raised in (ModelRetry, second):
            with pytest.raises(raised):
                once(no_effect=no_effect)(refund)(order)
    assert calls == ["7", "8", "8"]


def test_langgraph_interrupt_after_the_effect_does_not_repeat_it(once):
    from langgraph.types import Command, interrupt

    effects = []

    @once()
    def refund(order: str) -> str:
        """Refund an order."""
        effects.append(order)
        return interrupt("Send a receipt?")

    graph, config = tool_graph(refund), {"configurable": {"thread_id": "1"}}
    assert graph.invoke(tool_call(order="7"), config)["__interrupt__"]
    with pytest.raises(ringfence.OutcomeUnknown):
        graph.invoke(Command(resume="yes"), config)
    assert effects == ["7"]


def test_pydantic_ai_deferred_call_may_have_had_its_effect(client, once):
    from pydantic_ai import CallDeferred, DeferredToolRequests

    @once()
    def refund(order: str, amount: int) -> int:
        raise CallDeferred

    assert pydantic_agent(refund, 5, output_type=[str, DeferredToolRequests]).run_sync("refund").output.calls
    assert recorded(client) == [("unknown", {"order": "7", "amount": 5})]


def test_pydantic_ai_approval_keeps_the_slot(client, once):
    from pydantic_ai import ApprovalRequired, DeferredToolRequests, DeferredToolResults, RunContext

    @once(command=model_arguments, no_effect=ApprovalRequired)
    def refund(context: RunContext[None], order: str, amount: int) -> int:
        if not context.tool_call_approved:
            raise ApprovalRequired
        return amount

    agent = pydantic_agent(refund, 5, output_type=[str, DeferredToolRequests])
    paused = agent.run_sync("refund")
    assert recorded(client) == [("queued", {"order": "7", "amount": 5})]
    approvals = DeferredToolResults(approvals={paused.output.approvals[0].tool_call_id: True})
    assert (
        agent.run_sync(message_history=paused.all_messages(), deferred_tool_results=approvals).output == "5"
    )


@pytest.mark.matrix
def test_openai_agents_contexts_stay_out_of_the_command(client, once):
    from agents import Agent, RunContextWrapper, Runner, function_tool
    from agents.testing import ModelStep, ScriptedModel, assistant_message, function_call
    from agents.tool_context import ToolContext

    for annotation in (RunContextWrapper[str], ToolContext[str]):

        def refund(context: annotation, order: str) -> str:
            return context.context

        refund = once(command=model_arguments)(refund)

        call = function_call("refund", {"order": "7"}, call_id=uuid.uuid4().hex)
        model = ScriptedModel([ModelStep([call]), ModelStep([assistant_message("done")])])
        agent = Agent(name="billing", model=model, tools=[function_tool(refund, failure_error_function=None)])
        assert asyncio.run(Runner.run(agent, "refund", context=uuid.uuid4().hex)).final_output == "done"
    assert recorded(client) == [("succeeded", {"order": "7"})]


def test_mcp_context_stays_out_of_the_command(client, once):
    from mcp import Client
    from mcp.server.mcpserver import Context, MCPServer

    server = MCPServer("billing")

    @server.tool()
    @once(command=model_arguments)
    async def refund(order: str, amount: Decimal, context: Context) -> Refund:
        return Refund(amount)

    async def call():
        async with Client(server) as session:
            return (await session.call_tool("refund", {"order": "7", "amount": "5"})).structured_content

    assert asyncio.run(call()) == asyncio.run(call()) == {"amount": "5"}
    assert recorded(client) == [("succeeded", {"order": "7", "amount": "5"})]


def test_bound_celery_task_needs_a_command(client, once):
    from celery import Celery

    def refund(self, order: str) -> str:
        return self.request.id

    app = Celery("billing", broker="memory://", set_as_current=False)
    with pytest.raises(ringfence.InvalidRequest, match="framework's context"):
        app.task(bind=True, shared=False, name="plain")(once()(refund)).apply(["7"], throw=True)

    task = app.task(bind=True, shared=False)(once(command=model_arguments)(refund))
    results = [task.apply(["7"], task_id=name, throw=True).result for name in ("first", "second")]
    assert results == ["first", "first"] and recorded(client) == [("succeeded", {"order": "7"})]
