"""Starts the servers and programs, runs the faults, waits for the jobs, and collects the history."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from random import Random
from typing import Any

import httpx
import psycopg

from harness import Binaries, Cluster, Postgres, reserve_port, wait_until
from harness.api import HTTP
from harness.cluster import IDLE_TIMERS, SLOW_TIMERS
from jobs.queues.servers import redis_server

from . import people
from .checker import Change, History, Request, excess_attempts
from .faults import Injector, Program
from .journal import Event, Journal
from .network import LossyProxy
from .nodes import Nodes
from .plan import plan_of
from .settings import APPROVE_WITHIN_S, JOB_INTERVAL_S, Settings

APPROVAL = {"approval": "per_operation", "approve_within_ms": APPROVE_WITHIN_S * 1000}
RULES = [
    {"scope": "product/**", "actions": ["reprice", "delete"], "lease": "forbidden", **APPROVAL},
    {"scope": "product/**", "lease": "forbidden"},
]
WORKERS = 2
START_TIMEOUT_S = 300
# The jobs that remain are stranded if no job starts an attempt for this long.
SILENCE_S = 90
# The run stops waiting for a job after this many attempts beyond its limit.
HOPELESS_ATTEMPTS = 10


class Ringfence:
    """The cluster with its rules, and the ways to reach it."""

    def __init__(self, cluster: Cluster, lossy_urls: list[str]) -> None:
        self.cluster = cluster
        # A frozen node must not keep the approver from the others.
        http = httpx.Client(timeout=2, trust_env=False, limits=httpx.Limits(max_keepalive_connections=0))
        self.admin = cluster.role("admin")
        self.approver = replace(cluster.role("approver"), http=http)
        self.shop_env = cluster.cli_env(cluster.role("target").token)
        self.agent_env = cluster.cli_env(cluster.role("orchestrator").token)
        self.agent_env["RINGFENCE_URL"] = ",".join(lossy_urls)

        headers = self.admin.headers | {"If-Match": '"0"'}
        HTTP.put(f"{cluster.urls[0]}/v1/policies", headers=headers, json={"rules": RULES}).raise_for_status()


def run(directory: Path, binaries: Binaries, seed: int, seconds: int, nodes: int) -> History:
    """With 0 nodes, run without ringfence."""
    journal, calm, ended = Journal(directory), threading.Event(), threading.Event()

    def lossy(url: str, index: int) -> str:
        return LossyProxy(url, journal, Random(f"{seed} {index}"), calm).url

    with ExitStack() as stack:
        ringfence = None
        if nodes:
            timers = IDLE_TIMERS if nodes == 1 else SLOW_TIMERS
            cluster = stack.enter_context(closing(Cluster(directory / "cluster", binaries, nodes, timers)))
            ringfence = Ringfence(cluster.start(), [lossy(node.url, node.id) for node in cluster.nodes])

        port = reserve_port()
        lossy_shop = lossy(f"http://127.0.0.1:{port}", 0)
        dsn = stack.enter_context(closing(Postgres())).create_database()
        redis = stack.enter_context(redis_server(directory))
        jobs = max(seconds // JOB_INTERVAL_S, 1)
        settings = Settings(directory, seed, jobs, dsn, redis, port, lossy_shop, nodes)
        programs = _start_programs(settings, ringfence, stack)

        threads = stack.enter_context(ThreadPoolExecutor())
        stack.callback(ended.set)
        stack.callback(calm.set)
        actors = [
            threads.submit(people.edit_products, settings, calm),
            threads.submit(people.buy_products, settings, calm, ended),
        ]
        if ringfence:
            actors.append(threads.submit(people.approve, settings, ringfence.approver, calm, ended))

        # A sole node has no faults, because the cluster would be down during each.
        victims = Nodes(ringfence.cluster, Random(f"{seed} nodes")) if ringfence and nodes > 1 else None
        admin = ringfence.admin if ringfence else None
        Injector(settings, programs, victims, admin).run(time.time() + seconds)
        _wait_for_shop(settings)
        calm.set()
        actors[0].result()
        journal.add("calm")

        _wait_for_jobs(settings, ringfence)
        ended.set()
        for actor in actors:
            actor.result()
        stopped = [each.name for each in programs if not each.process.is_alive()]
        assert not stopped, f"{stopped} have exited; see the logs in {directory}"
        return _collect(settings, ringfence)


def _start_programs(settings: Settings, ringfence: Ringfence | None, stack: ExitStack) -> list[Program]:
    journal = Journal(settings.directory)
    shop_env, agent_env = (ringfence.shop_env, ringfence.agent_env) if ringfence else ({}, {})

    def start(name: str, function: str, env: dict[str, str]) -> Program:
        program = Program(name, function, settings, env)
        stack.callback(program.kill)
        return program

    setup = start("setup", "service.create_tables", {}).process
    setup.join(START_TIMEOUT_S)
    assert setup.exitcode == 0, (settings.directory / "setup.log").read_text()

    programs = [start("shop", "service.serve", shop_env)]
    programs += [start(f"worker-{number}", "worker.serve", agent_env) for number in range(WORKERS)]
    _wait_for_shop(settings)
    events: list[Event] = []

    def have_started() -> bool:
        events.extend(journal.news())
        return sum(event["kind"] == "ready" for event in events) == WORKERS

    wait_until("the workers are ready", have_started, START_TIMEOUT_S)
    journal.add("start")
    return [*programs, start("orchestrator", "orchestrator.serve", agent_env)]


def _wait_for_shop(settings: Settings) -> None:
    url = f"http://127.0.0.1:{settings.shop_port}/products"

    def has_keys() -> bool:
        headers = {"Authorization": "Bearer bot-token", "Ringfence-Grant": "invalid"}
        return HTTP.put(f"{url}/1/stock", json={"reference": ""}, headers=headers).status_code == 401

    wait_until("the shop has its database", lambda: HTTP.get(f"{url}?first=1").is_success, START_TIMEOUT_S)
    if settings.is_guarded:
        wait_until("the shop's guard has reached the cluster", has_keys, START_TIMEOUT_S)


def _states(ringfence: Ringfence | None, events: list[Event]) -> dict[str, str]:
    if not ringfence:
        return {event["job"]: "finished" for event in events if event["kind"] == "report"}
    return {job["job"]: job["state"] for job in ringfence.admin.items("/v1/assignments")}


def _requests(ringfence: Ringfence | None) -> list[Request]:
    def time_of(text: str) -> float:
        return datetime.fromisoformat(text).timestamp()

    def convert(approval: Any) -> Request:
        # The command of a route that shares its action names that route, and has the rest in `body`.
        command = approval["command"].get("body", approval["command"])
        return Request(
            approval["id"],
            command["reference"],
            command["value"],
            time_of(approval["requested_at"]),
            time_of(approval["expires_at"]) if approval["state"] == "expired" else None,
        )

    return [convert(each) for each in ringfence.approver.items("/v1/approvals")] if ringfence else []


def _wait_for_jobs(settings: Settings, ringfence: Ringfence | None) -> None:
    """Wait until each job has ended or has had too many attempts, or until nothing happens any more."""
    journal = Journal(settings.directory)
    events: list[Event] = []
    while True:
        time.sleep(1)
        events += journal.news()
        states = _states(ringfence, events)
        judged = {job for job, state in states.items() if state in ("finished", "canceled")}
        judged |= {
            job
            for job, count in excess_attempts(events, _requests(ringfence)).items()
            if count >= HOPELESS_ATTEMPTS
        }
        last = max(event["at"] for event in events if event["kind"] in ("attempt", "calm"))
        if len(judged) == settings.jobs or time.time() > last + SILENCE_S:
            # The last worker reports just after its finish.
            return time.sleep(1)


def _collect(settings: Settings, ringfence: Ringfence | None) -> History:
    with psycopg.connect(settings.dsn) as db:
        db.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        changes = [
            Change(*row)
            for row in db.execute("SELECT product, reference, old, new, at FROM changes ORDER BY number")
        ]
        rows: dict[int, Any] = dict(db.execute("SELECT id, to_jsonb(products) FROM products").fetchall())
    plans = [plan_of(settings.seed, number) for number in range(settings.jobs)]
    events = list(Journal(settings.directory).news())
    requests, states = _requests(ringfence), _states(ringfence, events)
    return History(plans, events, changes, rows, requests, states, settings.nodes)
