"""Waiting until a job that has paused for approval is ready, and continuing it."""

from .._common.time import now
from .._common.types import Json
from .._transport.session import Call, Session
from ..errors import (
    ApprovalPending,
    AssignmentCanceled,
    AssignmentExpired,
    AssignmentFinished,
    AssignmentPaused,
)
from .ids import path_of
from .reservation import reserve

MIN_POLL_S = 0.05
MAX_POLL_S = 2.0


def raise_if_never_ready(job: Json) -> None:
    name, state = job["job"], job["state"]
    if state == "finished":
        raise AssignmentFinished(f"job {name!r} has finished")
    if state == "canceled":
        raise AssignmentCanceled(f"job {name!r} was canceled")
    if job.get("is_stopped"):
        raise AssignmentPaused(
            f"job {name!r} has reached its `max_attempts`; see `ringfence why {job['id']}`"
        )
    # An open job can still pause or end.
    if state != "expired" or job.get("waits_for"):
        return

    problem = "waits for no approval, so it will not become ready; continue it with `continue_job`"
    if job.get("is_paused"):
        raise AssignmentPaused(f"job {name!r} is paused and {problem}")
    raise AssignmentExpired(f"job {name!r} has expired and {problem}")


async def wait_until_ready(session: Session, job_id: str, timeout_s: float) -> Json:
    call, deadline, delay_s = Call("GET", path_of(job_id)), now() + timeout_s, MIN_POLL_S
    # Only the first read gives up early, so a wrong address fails, and a later outage does not end the wait.
    job: Json = (await session.send(call)).body
    while not job.get("is_ready"):
        raise_if_never_ready(job)
        if now() >= deadline:
            raise ApprovalPending(f"job {job['job']!r} is not ready; call again after the decision")
        await session.io.sleep(min(delay_s, deadline - now()))
        delay_s = min(delay_s * 2, MAX_POLL_S)
        job = (await session.send(call, max(deadline - now(), 0))).body
    return job


async def continue_job(session: Session, job_id: str, wait_s: float) -> str:
    return await reserve(session, f"{path_of(job_id)}/continue", {}, wait_s, job_id)
