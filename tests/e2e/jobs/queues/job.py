"""The job of the fault tests. It appends its name to ledgers by read-modify-write, and opens a ticket."""

import os
import signal
import ssl
import time
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import httpx
import ringfence

from .events import Events

TTL_S = 2
# Loading the system's CAs would take most of a job's CPU time.
NO_CAS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
events = Events(Path("events"))


@dataclass(frozen=True)
class Job:
    name: str
    ledgers: list[str]
    fault: str | None = None
    """`killed` after the last write, or `paused` with an authorized write that is not yet sent."""
    partner: str | None = None
    """An independent job that must start before this one continues."""
    varies: bool = False
    """Whether each attempt has another plan, as in `varying_job`."""
    resumes: bool = False
    """Whether such a job plans from its history instead of calling steps."""

    @property
    def write_set(self) -> list[str]:
        return [f"ledger/{ledger}" for ledger in self.ledgers]


def work(lease: ringfence.TakenLease, job: Job) -> None:
    started = time.monotonic()
    events.add("taken", job.name, fence=lease.fence)
    if job.partner:
        events.wait_for("taken", job.partner)
    with httpx.Client(
        base_url=os.environ["SERVICE_URL"],
        auth=ringfence.GuardAuth(lease),
        timeout=60,
        trust_env=False,
        verify=NO_CAS,
    ) as http:
        http.event_hooks["request"].append(lambda request: _pause_before_write(job, request))
        for ledger in job.ledgers:
            lease.step(f"append-{ledger}", partial(_append, http, job), ledger)
        lease.step("report", partial(_report, http, job))
    events.add("done", job.name, started=started)


def _append(http: httpx.Client, job: Job, ledger: str) -> None:
    jobs = http.get(f"/ledgers/{ledger}").raise_for_status().json()
    with suppress(ringfence.AlreadyWritten):
        _check(job, http.put(f"/ledgers/{ledger}", json={"jobs": [*jobs, job.name]}))


def _report(http: httpx.Client, job: Job) -> None:
    _check(job, http.post(f"/ledgers/{job.ledgers[0]}/tickets", json={"job": job.name}))
    inject(job, "killed", signal.SIGKILL)


def _check(job: Job, response: httpx.Response) -> None:
    if response.headers.get("Idempotency-Replayed") == "true":
        events.add("deduplicated", job.name)
    elif not response.is_success:
        events.add("rejected", job.name, response=response.text)
        response.raise_for_status()


def _pause_before_write(job: Job, request: httpx.Request) -> None:
    if request.method == "PUT" and inject(job, "paused", signal.SIGSTOP):
        # With the step's key, the stale write would be deduplicated and would not test the fencing.
        request.headers["Idempotency-Key"] = f'"stale-write-of-{job.name}"'
        # A signal stops the other threads of its process a moment later.
        events.wait_for("resumed", job.name)


def inject(job: Job, fault: str, number: signal.Signals) -> bool:
    """Signal the whole worker, which has its own process group, once per job."""
    if job.fault != fault or events.of(fault, job.name):
        return False
    events.add(fault, job.name)
    os.killpg(os.getpgrp(), number)
    return True
