"""The tasks of the Celery tests."""

import os
import signal
from typing import Any

import httpx
import ringfence
from celery.exceptions import Ignore
from ringfence.celery import assigned_task

from . import varying_job
from .approvals import deploy
from .celery_app import connect
from .job import TTL_S, Job, events, work

app = connect(os.environ["QUEUE_ADDRESS"], os.environ["QUEUE"])
client = ringfence.Client()


@assigned_task(
    app, client, name="work", ttl=TTL_S, autoretry_for=[httpx.HTTPError], max_retries=9, default_retry_delay=1
)
def run_job(lease: ringfence.TakenLease, job: dict[str, Any]) -> None:
    (varying_job.work if job["varies"] else work)(lease, Job(**job))


def follow_script(lease: ringfence.TakenLease, *attempts: str) -> int:
    """Do what the test has listed for this attempt, and return the attempt's number."""
    number = len(events.of("taken", lease.job))
    events.add("taken", lease.job)
    steps = attempts[number].split() if number < len(attempts) else []
    if "wait" in steps:
        events.wait_for("continue", lease.job)
    if "die" in steps:
        os.kill(os.getpid(), signal.SIGKILL)
    if "ignore" in steps:
        raise Ignore
    if "repeat" in steps:
        for _ in range(2):
            lease.step("same", lambda: None, rerunnable=True)
    if "pause" in steps:
        lease.pause()
    if "wrap" in steps:
        lease._state.held_job.finish_refusal = "call the wrapper's finish()"
    if "finish" in steps:
        lease.finish()
    if "lose" in steps:
        raise ringfence.WriteLost("a restore has lost a write")
    if "fail" in steps:
        raise ringfence.Busy("the job's own error")
    return number + 1


retries: dict[str, Any] = {"autoretry_for": [Exception], "max_retries": 1, "default_retry_delay": 0}
assigned_task(app, client, name="retrying", ttl=30, **retries)(follow_script)
assigned_task(app, client, name="plain", ttl=5)(follow_script)
assigned_task(app, client, name="unstored", ttl=2, ignore_result=True)(follow_script)


@assigned_task(app, client, name="waiting", wait_for_approval=True, max_retries=0)
def deploy_when_approved(lease: ringfence.TakenLease, dies: bool = False) -> Any:
    try:
        return deploy(lease)
    except ringfence.ApprovalPending as error:
        if dies:
            lease.pause(approvals=error.approvals)
            os.kill(os.getpid(), signal.SIGKILL)
        raise


@app.task(name="follow")
def follow(result: object, job: str) -> None:
    events.add("followed", job, result=result)
