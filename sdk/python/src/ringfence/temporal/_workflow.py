"""The workflow's side. Running workflows replay this code, so a change to its activities needs a patch."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta
from typing import Any, TypeVar, overload

from temporalio import workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError

from .._common.time import MAX_WAIT_S
from .._common.types import PooledWriteSet, write_set_fields
from .._job.approval_waits import MAX_POLL_S, MIN_POLL_S
from ._assigner import ASSIGN, CANCEL, CONTINUE, QUEUE_SUFFIX, WAITS_SUFFIX
from ._heartbeats import DEFAULT_TIMEOUT_S

T = TypeVar("T")
HEARTBEAT_TIMEOUT = timedelta(seconds=DEFAULT_TIMEOUT_S)
# The assigner waits for half of this. With few attempts, the retry after its restart comes soon enough to
# keep a job's position in the queue. Heartbeats detect a dead assigner.
ATTEMPT_TIMEOUT = timedelta(seconds=2 * MAX_WAIT_S)
POLLING = RetryPolicy(timedelta(seconds=MIN_POLL_S), 1.5, timedelta(seconds=MAX_POLL_S))
# By default, Temporal terminates a workflow at 51,200 events or 50 MB.
MAX_HISTORY_EVENTS = 40_000
MAX_HISTORY_BYTES = 40_000_000


@overload
async def execute_job(
    activity: Callable[..., Awaitable[T]],
    *args: Any,
    name: str,
    write_set: PooledWriteSet,
    redo: bool = False,
    wait_for_approval: bool = False,
    **options: Any,
) -> T | None: ...


@overload
async def execute_job(
    activity: Callable[..., T] | str,
    *args: Any,
    name: str,
    write_set: PooledWriteSet,
    redo: bool = False,
    wait_for_approval: bool = False,
    **options: Any,
) -> T | None: ...


async def execute_job(
    activity: Any,
    *args: Any,
    name: str,
    write_set: PooledWriteSet,
    redo: bool = False,
    wait_for_approval: bool = False,
    **options: Any,
) -> Any:
    """In a workflow, wait for a job's write set and execute an `assigned` activity under it.

    An `assigner` must be running. The job is canceled if the activity fails with no retry left, or if
    this call is canceled. To limit the wait, use `asyncio.wait_for`. The job stays canceled, also for
    a retry of the whole workflow, until it is assigned with `redo`. A job that pauses is not canceled: catch
    the `ActivityError` whose cause has the `type` `AssignmentPaused`, and call this again to continue it.

    Args:
        activity: The activity or its name.
        args: Its arguments after the job.
        name: As for `Client.assign_job`.
        write_set: As for `Client.assign_job`. With a `OneOf`, the activity finds its member in `job.chosen`.
        redo: As for `Client.assign_job`.
        wait_for_approval: Whether to wait for an approver, and then execute the activity again with all of
            its retries. The job pauses if the activity raises `ApprovalPending` or `Unfinished` with
            `approvals`, or an error whose `response` is a gateway's `approval_pending`. The activity can also
            pause with approvals itself, and its ID gets a suffix. The assigner checks the job at least every
            15 s, which adds nothing to the history. If that has 40,000 events or 40 MB, the job just pauses.
        options: The options of `workflow.execute_activity`. `heartbeat_timeout` defaults to 10 s.

    Returns:
        The activity's result, or `None` if the job had already finished.
    """
    # The patch lets a running workflow replay after its code has gained the option.
    waits = wait_for_approval and workflow.patched("ringfence.wait_for_approval")
    if waits:
        options["activity_id"] = f"{options.get('activity_id') or workflow.uuid4()}{WAITS_SUFFIX}"

    job_id = await _assign(name, write_set, redo)
    while job_id:
        try:
            return await _execute(activity, job_id, args, options)
        except ActivityError as error:
            if not (waits and _may_become_ready(error)) or _is_history_full():
                raise
        job_id = await _continue_when_ready(job_id)
    return None


async def _execute(activity: Any, job_id: str, args: tuple[Any, ...], options: dict[str, Any]) -> Any:
    options.setdefault("heartbeat_timeout", HEARTBEAT_TIMEOUT)
    try:
        return await workflow.execute_activity(activity, args=[job_id, *args], **options)
    except (ActivityError, asyncio.CancelledError) as error:
        cause = error.__cause__
        if not (isinstance(cause, ApplicationError) and cause.type == "AssignmentPaused"):
            await _cancel(job_id)
        raise


def _may_become_ready(error: ActivityError) -> bool:
    """A continued job is ready again if it expires before a worker takes it."""
    cause = error.__cause__
    # A retryable error comes from the activity's own code, and is about another job.
    is_own = isinstance(cause, ApplicationError) and cause.non_retryable
    return is_own and getattr(cause, "type", None) in ("AssignmentPaused", "AssignmentExpired")


def _is_history_full() -> bool:
    info = workflow.info()
    return (
        info.get_current_history_length() >= MAX_HISTORY_EVENTS
        or info.get_current_history_size() >= MAX_HISTORY_BYTES
    )


async def _continue_when_ready(job_id: str) -> str | None:
    continuing = _start(CONTINUE, job_id, retry_policy=POLLING)
    try:
        return await asyncio.shield(continuing)
    except asyncio.CancelledError:
        continuing.cancel()
        with suppress(ActivityError, asyncio.CancelledError):
            await continuing
        # The assigner may have continued the job under an ID that this workflow has not seen.
        await _cancel(job_id, only_this_id=False)
        raise


async def _assign(job: str, write_set: PooledWriteSet, redo: bool) -> str | None:
    fields, strict = write_set_fields(write_set), True
    # During a rollout, the assigner may not yet take a count.
    count = [fields["pool_count"]] if "pool_count" in fields else []
    assigning = _start(ASSIGN, job, fields["write_set"], strict, redo, fields.get("pool"), *count)
    try:
        return await asyncio.shield(assigning)
    except asyncio.CancelledError:
        # The write set can be granted before the cancellation reaches the assigner.
        assigning.cancel()
        with suppress(ActivityError):
            if job_id := await assigning:
                await _cancel(job_id)
        raise


async def _cancel(job_id: str, only_this_id: bool = True) -> None:
    # If this fails, the job expires. The caller needs the job's own error.
    with suppress(ActivityError):
        await asyncio.shield(_start(CANCEL, job_id, only_this_id))


def _start(
    name: str, *args: object, retry_policy: RetryPolicy | None = None
) -> "workflow.ActivityHandle[str | None]":
    return workflow.start_activity(
        name,
        args=args,
        task_queue=workflow.info().task_queue + QUEUE_SUFFIX,
        start_to_close_timeout=ATTEMPT_TIMEOUT,
        heartbeat_timeout=HEARTBEAT_TIMEOUT,
        retry_policy=retry_policy,
        cancellation_type=workflow.ActivityCancellationType.WAIT_CANCELLATION_COMPLETED,
    )
