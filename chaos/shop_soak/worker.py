"""A Celery worker that runs the agent guide's program, or the same agent without ringfence."""

import asyncio
import json
from collections.abc import Iterator
from contextlib import contextmanager
from random import Random
from typing import Any

import httpx
import ringfence
from celery import Celery, signals
from pydantic_ai import Agent
from pydantic_ai.messages import ModelMessage, ModelResponse, TextPart, ToolCallPart, ToolReturnPart
from pydantic_ai.models.function import FunctionModel
from ringfence.agents import Unfinished
from ringfence.agents.pydantic_ai import AgentJob
from ringfence.celery import assigned_task

from . import messages
from .journal import Journal
from .model import READS, Call, Model
from .plan import Plan, plan_of
from .settings import TTL_S, Settings
from .tools import Tools

THINKING_S = (0.05, 0.4)
RETRIES: dict[str, Any] = {"autoretry_for": [Exception], "max_retries": None, "default_retry_delay": 1}


def make_agent(plan: Plan, tools: Tools, journal: Journal, random: Random) -> Agent[None, str]:
    model = Model(plan, random)
    calls: dict[str, Call] = {}

    async def reply(conversation: list[ModelMessage], _: object) -> ModelResponse:
        for part in conversation[-1].parts:
            if isinstance(part, ToolReturnPart):
                call, result = calls[part.tool_call_id], str(part.content)
                journal.add("result", job=plan.job, tool=call.tool, arguments=call.arguments, text=result)
                model.hear(call, result)
        await asyncio.sleep(random.uniform(*THINKING_S))

        parts: list[ToolCallPart] = []
        for call in model.reply():
            parts.append(ToolCallPart(call.tool, call.arguments))
            calls[parts[-1].tool_call_id] = call
        return ModelResponse(parts) if parts else ModelResponse([TextPart("Done.")])

    return Agent(FunctionModel(reply), tools=tools.all())


def run_program(lease: ringfence.TakenLease, agent: Agent[None, str], plan: Plan, journal: Journal) -> None:
    job = AgentJob(lease, reads=READS, guarded=True)
    result = agent.run_sync("Do the tasks.", capabilities=[job.capability])
    try:
        calls: list[Any] = list(job.finish(result))
    except Unfinished as error:
        if error.approvals:
            journal.add("pausing", job=plan.job, approvals=list(error.approvals))
        if plan.waits_in_queue or not error.approvals:
            raise
        lease.pause(approvals=error.approvals)
    else:
        unapplied = [{"state": call.state, **json.loads(call.arguments)} for call in calls]
        journal.add("report", job=plan.job, unapplied=unapplied)


@contextmanager
def begin_attempt(
    settings: Settings, shop: httpx.Client, plan: Plan, attempt: int | None
) -> Iterator[Agent[None, str]]:
    journal = Journal(settings.directory)
    journal.add("attempt", job=plan.job)
    random = Random(f"{settings.seed} {plan.job} {attempt}")
    try:
        yield make_agent(plan, Tools(shop, journal, plan), journal, random)
    except Exception as error:
        journal.add("error", job=plan.job, type=type(error).__name__, text=str(error))
        raise


def connect_to_shop(settings: Settings, auth: httpx.Auth | None) -> httpx.Client:
    headers = {"Authorization": "Bearer bot-token"}
    return httpx.Client(base_url=settings.lossy_shop_url, headers=headers, auth=auth, timeout=30)


def add_guarded_tasks(app: Celery, settings: Settings, journal: Journal) -> None:
    client, shop = ringfence.Client(), connect_to_shop(settings, ringfence.GuardAuth())

    def attempt(lease: ringfence.TakenLease, number: int) -> None:
        plan = plan_of(settings.seed, number)
        with begin_attempt(settings, shop, plan, lease.attempt) as agent:
            run_program(lease, agent, plan, journal)

    assigned_task(app, client, name="pausing", ttl=TTL_S, **RETRIES)(attempt)
    assigned_task(app, client, name="waiting", ttl=TTL_S, wait_for_approval=True, **RETRIES)(attempt)


def add_unguarded_task(app: Celery, settings: Settings, journal: Journal) -> None:
    """Celery alone: it retries a task that has raised, and redelivers one whose worker has died."""
    shop = connect_to_shop(settings, None)

    def attempt(task: Any, _: str, number: int) -> None:
        plan = plan_of(settings.seed, number)
        with begin_attempt(settings, shop, plan, task.request.retries + 1) as agent:
            agent.run_sync("Do the tasks.")
        journal.add("report", job=plan.job, unapplied=[])

    task: Any = app.task
    task(name="unguarded", bind=True, acks_late=True, reject_on_worker_lost=True, **RETRIES)(attempt)


def serve(settings: Settings) -> None:
    app, journal = messages.connect(settings), Journal(settings.directory)
    (add_guarded_tasks if settings.is_guarded else add_unguarded_task)(app, settings, journal)

    signals.worker_ready.connect(lambda **_: journal.add("ready"), weak=False)
    worker: Any = app.Worker
    worker(
        concurrency=3, loglevel="WARNING", without_mingle=True, without_gossip=True, without_heartbeat=True
    ).start()
