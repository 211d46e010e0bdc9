"""Reserving a job's write set."""

from .._common.time import MAX_WAIT_S, now
from .._common.types import Json
from .._lease.lease import RETRY_S
from .._lease.polls import LATE_S, POLL_PATH, POLL_S, poller_of, warn_if_abandoned
from .._transport.session import Call, Session
from ..errors import AssignmentCanceled, Conflict, Error, OutcomeUnknown, Unavailable, from_problem


async def reserve(session: Session, path: str, request: Json, wait_s: float, job: str) -> str:
    """Send a request that opens a job until it has the write set, and return the job's ID."""
    deadline = now() + wait_s
    while True:
        is_reopening = "redo" in request
        try:
            return await _wait_once(session, path, request, deadline)
        except Error as error:
            await _raise_if_canceled(session, job, error)
            if now() >= deadline or error.code not in ("write_set_conflict", "approval_pending"):
                raise
            warn_if_abandoned(error, f"job {job!r}")

        if is_reopening:
            request = {name: value for name, value in request.items() if name != "redo"}
        else:
            await session.io.sleep(min(RETRY_S, deadline - now()))


async def _wait_once(session: Session, path: str, request: Json, deadline: float) -> str:
    job = await _send(session, path, request, deadline, {"Prefer": "batch-poll"})
    if "reservation" not in job:
        return str(job["id"])

    result = await _poll(session, job["reservation"], deadline)
    if not result:
        # The shared polls cannot serve it. A resend keeps the queue position, and blocks.
        return str((await _send(session, path, request, deadline, {}))["id"])
    if result["state"] == "ended":
        raise from_problem(result["error"])
    if result["state"] == "waiting":
        raise _still_waiting(job["job"], result)
    return str(job["id"])


async def _send(session: Session, path: str, request: Json, deadline: float, headers: dict[str, str]) -> Json:
    # The caller asks again for the part of a wait that exceeds the cluster's limit.
    wait_s = min(max(deadline - now(), 0), MAX_WAIT_S)
    wait_ms = round(wait_s * 1000)
    # A resend with `redo` would revive a job that was canceled during the wait. So that request waits only as
    # long as it must to reopen the job, and the next one continues without `redo`.
    body = {**request, "wait_ms": min(wait_ms, 1) if "redo" in request else wait_ms}
    # A resend keeps the queue position, so a request that blocks has a short timeout to detect a hung node.
    call = Call("POST", path, body, headers=headers, poll_s=POLL_S)
    return dict((await session.send(call, wait_s)).body)


async def _poll(session: Session, reservation: str, deadline: float) -> Json | None:
    with poller_of(session).polling(reservation, session.blocking, leaves_by_closing=True) as waiter:
        while True:
            while not waiter.is_done and now() < deadline + LATE_S:
                await waiter.sleep(until=deadline + LATE_S)
            if waiter.is_done:
                return waiter.result

            # A freeze has extended the wait, it continues the longer one of an earlier request, or the
            # cluster is down.
            result = await _describe(session, reservation)
            if not result.get("is_extended"):
                return result
            deadline = now() + POLL_S


async def _describe(session: Session, reservation: str) -> Json:
    try:
        call = Call("POST", POLL_PATH, {"leases": [reservation], "describe": True}, read_only=True)
        return dict((await session.send(call)).body["results"][0])
    except Unavailable as error:
        raise OutcomeUnknown(f"the job may have got its write set; retry the request ({error})") from error


def _still_waiting(job: str, result: Json) -> Conflict:
    message = f"job {job!r} is still at position {result.get('queue_position')} of the queue"
    if blocker := result.get("blocker"):
        message += f", behind the run {blocker['run_name']!r} on {blocker['scope']}"
    problem = {"queue_position": result.get("queue_position")}
    return Conflict(f"{message}; wait for longer", code="write_set_conflict", problem=problem)


async def _raise_if_canceled(session: Session, job: str, error: Error) -> None:
    """Raise `AssignmentCanceled` if a cancellation has caused the error of a waiting request."""
    if error.code != "run_ended" or not (run := error.problem.get("run")):
        return
    if (await session.get(f"/v1/runs/{run}"))["state"] != "expired":
        raise AssignmentCanceled(f"job {job!r} was canceled while it waited for its write set") from error
