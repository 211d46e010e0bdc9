"""A job of the fault tests. Each attempt has another plan, other words and another fault."""

import os
import random
import signal
import time
from collections.abc import Callable
from typing import Any

import httpx
import ringfence

from .job import NO_CAS, Job, events, inject
from .plans import planned_comments

FAULTY_ATTEMPTS = 3
# Every attempt makes at least this many writes, unless an earlier one has.
MIN_WRITES = 8


class FaultyTransport(httpx.HTTPTransport):
    """Loses requests and responses, and kills the worker before or after one write."""

    def __init__(self, job: Job, attempt: int) -> None:
        super().__init__(verify=NO_CAS)
        self._job = job
        self._choices = random.Random(f"faults {job.name} {attempt}")
        is_killed = job.fault == "killed" and not events.of("killed", job.name)
        self._points_until_kill = self._choices.randrange(2 * MIN_WRITES) if is_killed else -1
        self._loss_rate = 0.07 if attempt <= FAULTY_ATTEMPTS and not is_killed else 0

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        if request.method == "GET":
            return super().handle_request(request)
        self._fault_point("lost request")
        response = super().handle_request(request)
        self._fault_point("lost response")
        return response

    def _fault_point(self, loss: str) -> None:
        if self._points_until_kill == 0:
            inject(self._job, "killed", signal.SIGKILL)
        self._points_until_kill -= 1
        if self._choices.random() < self._loss_rate:
            events.add(loss, self._job.name)
            raise httpx.ReadTimeout(loss)


class Writer:
    def __init__(self, lease: ringfence.TakenLease, job: Job, http: httpx.Client) -> None:
        self.lease, self.job, self._http = lease, job, http
        self.attempt = lease.attempt

    def post(self, kind: str, text: str | None = None, name: str | None = None) -> Any:
        body = {"job": self.job.name, "kind": kind, "text": text or f"wording {self.attempt}"}
        return self._write("POST", f"{self.job.ledgers[0]}/effects", body, name)["id"]

    def append(self, ledger: str, name: str | None = None) -> None:
        jobs = self._http.get(ledger).raise_for_status().json()
        self._write("PUT", ledger, {"jobs": [*jobs, self.job.name]}, name)

    def report(self, name: str | None = None) -> None:
        self._write("POST", f"{self.job.ledgers[0]}/tickets", {"job": self.job.name}, name)

    def _write(self, method: str, path: str, body: Any, name: str | None) -> Any:
        try:
            auth = ringfence.GuardAuth(self.lease, name=name)
            return self._http.request(method, path, json=body, auth=auth).raise_for_status().json()
        except ringfence.AlreadyWritten as first:
            events.add("reworded", self.job.name)
            assert first.response
            return first.response.json()


def work(lease: ringfence.TakenLease, job: Job) -> None:
    started = time.monotonic()
    events.add("taken", job.name, fence=lease.fence)
    url, transport = f"{os.environ['SERVICE_URL']}/ledgers", FaultyTransport(job, lease.attempt)
    with httpx.Client(base_url=url, transport=transport, timeout=60, trust_env=False) as http:
        (_by_resuming if job.resumes else _in_steps)(Writer(lease, job, http))
    # After an unplanned takeover, too few writes may have been left to reach the kill.
    inject(job, "killed", signal.SIGKILL)
    events.add("done", job.name, started=started)


def _in_steps(writer: Writer) -> None:
    step = writer.lease.step
    step("reserve", writer.post, "reserve")
    try:
        _fulfill(writer, step)
    except httpx.HTTPError:
        step("release", writer.post, "release", undoes="reserve")
        events.add("undone", writer.job.name)
        raise


def _by_resuming(writer: Writer) -> None:
    done = [write for write in writer.lease.resume().writes if write.outcome == "done"]
    names = [write.name for write in done]

    def unless_done(name: str, function: Callable[..., Any], *args: str) -> Any:
        if name not in names:
            return function(*args, name=name)
        events.add("left out", writer.job.name)
        response = done[names.index(name)].response
        assert response
        return response.json().get("id")

    if names.count("reserve") == names.count("release"):
        writer.post("reserve", name="reserve")
    try:
        _fulfill(writer, unless_done)
    except httpx.HTTPError:
        writer.post("release", name="release")
        raise


def _fulfill(writer: Writer, call: Callable[..., Any]) -> None:
    job, attempt = writer.job, writer.attempt
    ids = [call(f"comment-{person}", writer.post, person) for person in planned_comments(job.name, attempt)]
    for ledger in job.ledgers if attempt % 2 else reversed(job.ledgers):
        call(f"append-{ledger}", writer.append, ledger)
    call("report", writer.report)
    call("ship", writer.post, "ship")
    call(f"close-{attempt}", writer.post, "close", " ".join(map(str, [attempt, *ids])))
