"""Starts the servers and programs, runs the faults, waits for the jobs, and collects the history."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import datetime
from pathlib import Path
from random import Random
from typing import Any

import psycopg

from harness import Api, Binaries, Cluster, Postgres, reserve_port, wait_until
from harness.api import HTTP
from harness.cluster import IDLE_TIMERS
from jobs.queues.servers import redis_server

from . import faults, people
from .checker import Change, History, Request, excess_attempts
from .faults import Program
from .journal import Event, Journal
from .network import LossyProxy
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


def run(directory: Path, binaries: Binaries, seed: int, seconds: int, dismisses: bool) -> History:
    journal, calm, ended = Journal(directory), threading.Event(), threading.Event()
    with ExitStack() as stack:
        cluster = stack.enter_context(
            closing(Cluster(directory / "cluster", binaries, 1, IDLE_TIMERS))
        ).start()
        admin, approver = cluster.role("admin"), cluster.role("approver")
        headers = admin.headers | {"If-Match": '"0"'}
        HTTP.put(f"{cluster.urls[0]}/v1/policies", headers=headers, json={"rules": RULES}).raise_for_status()

        port = reserve_port()
        shop_url = f"http://127.0.0.1:{port}"
        lossy_shop, lossy_cluster = (
            LossyProxy(url, journal, Random(f"{seed} {index}"), calm)
            for index, url in enumerate((shop_url, cluster.urls[0]))
        )
        dsn = stack.enter_context(closing(Postgres())).create_database()
        redis = stack.enter_context(redis_server(directory))
        jobs = max(seconds // JOB_INTERVAL_S, 1)
        settings = Settings(directory, seed, jobs, dsn, redis, port, lossy_shop.url, dismisses)

        def start(name: str, function: str, env: dict[str, str]) -> Program:
            program = Program(name, function, settings, env)
            stack.callback(program.kill)
            return program

        setup = start("setup", "service.create_tables", {}).process
        setup.join(START_TIMEOUT_S)
        assert setup.exitcode == 0, (directory / "setup.log").read_text()

        env = cluster.cli_env(cluster.role("orchestrator").token) | {"RINGFENCE_URL": lossy_cluster.url}
        programs = [start("shop", "service.serve", cluster.cli_env(cluster.role("target").token))]
        programs += [start(f"worker-{number}", "worker.serve", env) for number in range(WORKERS)]
        _wait_for_shop(shop_url)
        events: list[Event] = []

        def have_started() -> bool:
            events.extend(journal.news())
            return sum(event["kind"] == "ready" for event in events) == WORKERS

        wait_until("the workers are ready", have_started, START_TIMEOUT_S)
        journal.add("start")
        programs.append(start("orchestrator", "orchestrator.serve", env))

        threads = stack.enter_context(ThreadPoolExecutor())
        stack.callback(ended.set)
        stack.callback(calm.set)
        actors = [
            threads.submit(people.edit_products, settings, calm),
            threads.submit(people.approve, settings, approver, calm, ended),
            threads.submit(people.buy_products, settings, calm, ended),
        ]
        faults.inject(settings, programs, time.time() + seconds)
        _wait_for_shop(shop_url)
        calm.set()
        actors[0].result()
        journal.add("calm")

        _wait_for_jobs(settings, admin, approver)
        ended.set()
        for actor in actors:
            actor.result()
        states = _states(admin)
        stopped = [each.name for each in programs if not each.process.is_alive()]
        assert not stopped, f"{stopped} have exited; see the logs in {directory}"
        return _collect(settings, approver, states)


def _wait_for_shop(url: str) -> None:
    def has_keys() -> bool:
        headers = {"Authorization": "Bearer bot-token", "Ringfence-Grant": "invalid"}
        return HTTP.put(f"{url}/products/1/stock", json={"reference": ""}, headers=headers).status_code == 401

    wait_until("the shop's guard has reached the cluster", has_keys, START_TIMEOUT_S)


def _states(admin: Api) -> dict[str, str]:
    return {job["job"]: job["state"] for job in admin.items("/v1/assignments")}


def _requests(approver: Api) -> list[Request]:
    def time_of(text: str) -> float:
        return datetime.fromisoformat(text).timestamp()

    def convert(approval: Any) -> Request:
        command = approval["command"]
        return Request(
            approval["id"],
            command["reference"],
            command["value"],
            str(approval["expected_version"]),
            time_of(approval["requested_at"]),
            time_of(approval["expires_at"]) if approval["state"] == "expired" else None,
        )

    return [convert(each) for each in approver.items("/v1/approvals")]


def _wait_for_jobs(settings: Settings, admin: Api, approver: Api) -> None:
    """Wait until each job has ended or has had too many attempts, or until nothing happens any more."""
    journal = Journal(settings.directory)
    events: list[Event] = []
    while True:
        time.sleep(1)
        events += journal.news()
        judged = {job for job, state in _states(admin).items() if state in ("finished", "canceled")}
        judged |= {
            job
            for job, count in excess_attempts(events, _requests(approver)).items()
            if count >= HOPELESS_ATTEMPTS
        }
        last = max(event["at"] for event in events if event["kind"] in ("attempt", "calm"))
        if len(judged) == settings.jobs or time.time() > last + SILENCE_S:
            # The last worker reports just after its finish.
            return time.sleep(1)


def _collect(settings: Settings, approver: Api, states: dict[str, str]) -> History:
    with psycopg.connect(settings.dsn) as db:
        db.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        changes = [
            Change(*row)
            for row in db.execute("SELECT product, reference, old, new, at FROM changes ORDER BY number")
        ]
        rows: dict[int, Any] = dict(db.execute("SELECT id, to_jsonb(products) FROM products").fetchall())
    plans = [plan_of(settings.seed, number) for number in range(settings.jobs)]
    return History(
        plans, list(Journal(settings.directory).news()), changes, rows, _requests(approver), states
    )
