"""`retry_on_conflict`: calls a function until its write has no conflict."""

from collections.abc import Callable
from typing import Any

from .._common.io import AsyncIo, BlockingIo
from .._common.log import log, warn_once
from .._lease.invocation_context import CURRENT_INVOCATION, refuse_in_invocation, refuse_mistake
from .._lease.lease import LeaseState
from .._lease.step_context import current_step, step_of
from .._request.attempt import CURRENT
from .._request.backoff import backoff_s, pause
from .._request.changes import describe_changes
from .._request.grants import grant_delay_s
from .._request.invocation import THREAD_ADVICE, Invocation, InvokedWrite
from .._request.reads import reads_of
from .._request.responses import field_of
from ..errors import AlreadyWritten, ApprovalDenied, ApprovalPending, LeaseLost, OutcomeUnknown, WriteRejected
from .observer import OBSERVER, setting

MAX_INVOCATIONS = 32
_LEAVING = (AlreadyWritten, ApprovalDenied, ApprovalPending, LeaseLost, OutcomeUnknown)
_DRAFT = (
    "if the step uses the result of an earlier step, declare that one `rerunnable=True`, let it read each "
    "changed resource at its own URL, and retry the job. Or read inside the function, and pass "
    "`uses_drafts=False` to this step"
)
_FINAL = {
    "unread": (
        "the function has read nothing from that database, so another call cannot help; let it read what it "
        f"decides from, with `auth=GuardAuth(lease)`. To read in it, {THREAD_ADVICE}"
    ),
    "draft": f"the position of an earlier step's draft applies, so another call cannot help; {_DRAFT}",
}
_FINAL_AT_GATEWAY = "another call cannot help; let the function read the object itself, and not in a listing"


async def retry_on_conflict(lease: LeaseState, function: Callable[[], Any]) -> Any:
    _check_context()
    step, reads = step_of(lease.run), reads_of(lease.run)
    drafts = None if step and not step.uses_drafts else step.job.reads.drafts() if step else []
    with reads.lock:
        reader = reads.reader()

    lost = None
    for number in range(1, MAX_INVOCATIONS + 1):
        lease.grant()
        invocation = Invocation(lease, reader, drafts, lost)
        result, error = await _invoke(invocation, function)
        write = _last_write(invocation, error)

        if not (write and write.is_conflict):
            if error:
                raise error
            # The function has read again, and has found that its rejected write is not needed.
            if step and number > 1 and not write:
                await step.withdraw_write(step.job.session(lease.blocking))
            return result

        if reason := _reason_to_stop(write, number):
            raise _rejection(write, reason) from error
        log.debug("%s got the status %d, so its function is called again", write, write.response.status_code)
        lost = invocation.lost_write()
        await pause(lease, max(backoff_s(number), grant_delay_s(write.response)), lease.blocking)


def _check_context() -> None:
    refuse_in_invocation("another `retry_on_conflict`", "call the two in turn")
    if CURRENT.get(None):
        refuse_mistake(
            "`retry_on_conflict` cannot be used inside a run-once function, whose key stands for one "
            "request; call it outside that function, or in a step of a job"
        )
    if OBSERVER.get() and current_step():
        refuse_mistake(
            "`retry_on_conflict` cannot be used inside an agent's writing tool, whose arguments come from "
            "the model's reads; send the write directly, so that the model decides again after a conflict"
        )


async def _invoke(invocation: Invocation, function: Callable[[], Any]) -> tuple[Any, Exception | None]:
    """Return the function's result, or an error that a conflict can explain."""
    io, reads = BlockingIo() if invocation.lease.blocking else AsyncIo(), reads_of(invocation.lease.run)
    with reads.lock:
        reads.invocations.add(invocation)
        unjoined_writes = reads.unjoined_writes
    try:
        with setting(CURRENT_INVOCATION, invocation):
            return await io.call(function), None
    except _LEAVING:
        raise
    except Exception as error:
        return None, error
    finally:
        invocation.is_running = False
        with reads.lock:
            reads.invocations.discard(invocation)

        # Such a write can also be another task's, so it is not refused. It has the run's oldest position.
        if not (invocation.has_read or invocation.writes) and reads.unjoined_writes > unjoined_writes:
            warn_once(
                "the function of `retry_on_conflict` has made no request while its run has written, so no "
                "conflict is retried; if its client sends from another task, connect it inside the function"
            )


def _last_write(invocation: Invocation, error: Exception | None) -> InvokedWrite | None:
    """Return the write that decides about another call. Raise if that could repeat or miss one."""
    if invocation.stray_refusal:
        raise invocation.stray_refusal
    for write in invocation.writes:
        if write.lacks_response:
            raise write.unknown() from error
    return invocation.writes[-1] if invocation.writes else None


def _reason_to_stop(write: InvokedWrite, number: int) -> str | None:
    if write.is_stale and write.response.headers.get("Ringfence-Conflict") == "final":
        return _FINAL_AT_GATEWAY + (f". Or {_DRAFT}" if write.invocation.drafts else "")
    if write.is_stale and write.finality:
        return _FINAL[write.finality]
    if number == MAX_INVOCATIONS:
        return f"`retry_on_conflict` has called its function {number} times; try again later"
    return None


def _rejection(write: InvokedWrite, reason: str) -> WriteRejected:
    response = write.response
    status, resources = response.status_code, field_of(response, "resources")
    names = f" for {', '.join(map(str, resources[:3]))}" if isinstance(resources, list) and resources else ""
    changes = describe_changes(response)
    error = WriteRejected(
        f"{write} was rejected with the status {status}{names}, and {reason}{changes and '.'}{changes}",
        problem={"status": status},
    )
    error.response = response
    return error
