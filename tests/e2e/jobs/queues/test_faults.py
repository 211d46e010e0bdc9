"""Jobs with overlapping write sets on four workers, while workers are killed and paused and the leader fails.

Run with `-s` to see the figures.
"""

import json
import os
import random
import signal
import time
from collections import Counter, defaultdict
from dataclasses import asdict

import pytest

from harness import reserve_port, wait_until
from harness.api import HTTP

from .events import Events
from .job import Job
from .plans import Row, check_rows
from .workers import CELERY, TEMPORAL, start_module

QUEUES = {"celery": (CELERY, "redis_address"), "temporal": (TEMPORAL, "temporal_address")}
VARYING_EVENTS = ("killed", "lost request", "lost response", "reworded", "undone", "left out")


def make_jobs(count):
    """Return two jobs that wait for each other, and others that each write two random ledgers."""
    choices, ledgers = random.Random(2), [str(number) for number in range(max(count // 10, 6))]
    faults = {0: "killed", 1: "paused"}
    return [
        Job("left", ["left"], partner="right"),
        Job("right", ["right"], partner="left"),
        *(Job(f"job-{n}", choices.sample(ledgers, 2), faults.get(n % 20)) for n in range(count - 2)),
    ]


def make_varying_jobs(count):
    choices, ledgers = random.Random(2), [str(number) for number in range(max(count // 4, 8))]
    return [
        Job(
            f"job-{n}",
            choices.sample(ledgers, 2),
            None if n % 10 else "killed",
            varies=True,
            resumes=n % 4 == 2,
        )
        for n in range(count)
    ]


class Fleet:
    """Four workers, each with its own token."""

    def __init__(self, start, command, cluster, events):
        self._tokens = {f"worker-{n}": cluster.role("worker", f"worker-{n}").token for n in range(4)}
        self._start = lambda name: start(command, name, self._tokens[name])
        self._workers = {name: self._start(name) for name in self._tokens}
        self._events = events

    def restart_killed(self):
        for name, worker in self._workers.items():
            if not worker.running:
                assert worker.wait() == -signal.SIGKILL, worker.stderr
                self._workers[name] = self._start(name)

    def resume_replaced(self):
        """Resume each paused worker whose job is done. Return whether all stale writes were rejected."""
        live = {worker.pid for worker in self._workers.values() if worker.running}
        pauses = [pause for pause in self._events.of("paused") if pause["worker"] in live]
        done, resumed, rejected = (
            {event["job"] for event in self._events.of(kind)} for kind in ("done", "resumed", "rejected")
        )
        waiting = [pause for pause in pauses if pause["job"] not in resumed]
        for pause in waiting:
            if pause["job"] in done:
                self._events.add("resumed", pause["job"])
            if pause["job"] in done or len(waiting) >= len(live):
                os.killpg(pause["worker"], signal.SIGCONT)
        return all(pause["job"] in rejected for pause in pauses)


def supervise(orchestrator, fleet, cluster, events, count):
    def has_ended():
        fleet.restart_killed()
        if len(cluster.running) == 3 and len(events.of("done")) >= count // 3:
            cluster.leader().kill()
            events.add("leader killed", "")
        assert orchestrator.running or orchestrator.wait() == 0, orchestrator.stderr
        return fleet.resume_replaced() and not orchestrator.running

    wait_until("all jobs have ended", has_ended, 240 + 3 * count)


def check_effects(jobs, sql):
    entries = Counter(sql("SELECT id, unnest(jobs) FROM ledgers").split())
    expected = Counter(f"{ledger}|{job.name}" for job in jobs for ledger in job.ledgers)
    assert not expected - entries, "lost updates"
    assert not entries - expected, "duplicate updates"
    assert sorted(sql("SELECT job FROM tickets").split()) == sorted(job.name for job in jobs)


def check_faults(jobs, events):
    for job in (job for job in jobs if job.fault):
        fault = events.of(job.fault, job.name)[0]
        last = max(events.of("taken", job.name), key=lambda taken: taken["fence"])
        assert last["at"] > fault["at"], f"no worker took over {job}"
        assert job.fault != "killed" or events.of("deduplicated", job.name), f"{job} repeated no write"
    assert events.of("leader killed")[0]["at"] < events.of("taken")[-1]["at"]
    assert not all(events.of("resent", kill["job"]) for kill in events.of("killed")), "no redelivery"


def figures(events, count):
    done, kinds = events.of("done"), (*VARYING_EVENTS, "paused", "deduplicated", "rejected", "resent")
    return {
        **{kind: len(events.of(kind)) for kind in kinds if events.of(kind)},
        "takeovers": len(events.of("taken")) - count,
        "parallel": max(len({b["job"] for b in done if b["started"] <= a["at"] <= b["at"]}) for a in done),
    }


@pytest.fixture
def events(tmp_path):
    return Events(tmp_path / "events")


@pytest.fixture
def run_jobs(request, events, make_cluster, postgres, tmp_path, cleanup):
    def run_jobs(queue, jobs):
        """Run the jobs to their end, and return a function that queries the service's database."""
        command, server = QUEUES[queue]
        cluster, port, count = make_cluster(), reserve_port(), len(jobs)
        (tmp_path / "jobs.json").write_text(json.dumps([asdict(job) for job in jobs]))
        env = {
            "QUEUE": tmp_path.name,
            "QUEUE_ADDRESS": request.getfixturevalue(server),
            "DATABASE_URL": postgres.create_database(),
            "PORT": str(port),
            "SERVICE_URL": f"http://127.0.0.1:{port}",
        }

        def start(command, name, token):
            process = start_module(command, tmp_path, name, env | cluster.cli_env(token))
            cleanup.callback(process.kill)
            return process

        start("jobs.queues.ledgers", "service", cluster.role("target").token)
        fleet = Fleet(start, command, cluster, events)
        wait_until("the service listens", lambda: HTTP.get(f"{env['SERVICE_URL']}/ledgers/0").is_success, 120)
        started = time.monotonic()
        orchestrator = start(
            f"jobs.queues.orchestrators {queue}", "orchestrator", cluster.role("orchestrator").token
        )
        supervise(orchestrator, fleet, cluster, events, count)

        print(f"\n{queue}: {count} jobs in {time.monotonic() - started:.0f} s, {figures(events, count)}")
        return lambda query: postgres.sql(env["DATABASE_URL"], query)

    return run_jobs


def long(queue, count):
    return pytest.param(queue, count, marks=pytest.mark.long)


@pytest.mark.parametrize(
    ("queue", "count"),
    [pytest.param("celery", 12, marks=pytest.mark.matrix), long("celery", 200), long("temporal", 200)],
)
def test_no_update_is_lost_or_repeated(queue, count, run_jobs, events):
    jobs = make_jobs(count)
    check_effects(jobs, run_jobs(queue, jobs))
    check_faults(jobs, events)


@pytest.mark.matrix
@pytest.mark.parametrize(("queue", "count"), [("temporal", 8), long("celery", 40), long("temporal", 200)])
def test_varying_retries_neither_skip_nor_repeat_a_write(queue, count, run_jobs, events):
    jobs = make_varying_jobs(count)
    sql, rows = run_jobs(queue, jobs), defaultdict(list)
    for line in sql("SELECT job, id, kind, text FROM effects ORDER BY id").splitlines():
        job, id, kind, text = line.split("|")
        rows[job].append(Row(int(id), kind, text))

    check_effects(jobs, sql)
    for job in jobs:
        check_rows(job.name, rows[job.name])

    # An unplanned takeover changes a job's later faults, so only a long run is sure to have every kind.
    assert all(map(events.of, VARYING_EVENTS if count >= 200 else ["killed"])), figures(events, count)
    assert events.of("leader killed")[0]["at"] < events.of("done")[-1]["at"]
