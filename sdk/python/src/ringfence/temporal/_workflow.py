"""The workflow's side. Running workflows replay this code, so a change to its activities needs a patch."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta
from typing import Any, TypeVar, overload

from temporalio import workflow
from temporalio.exceptions import ActivityError, ApplicationError

from .._types import WriteSet, entries
from ._assigner import ASSIGN, ATTEMPT_WAIT_S, CANCEL, QUEUE_SUFFIX
from ._heartbeats import DEFAULT_TIMEOUT_S

T = TypeVar("T")
HEARTBEAT_TIMEOUT = timedelta(seconds=DEFAULT_TIMEOUT_S)


@overload
async def execute_job(
    activity: Callable[..., Awaitable[T]],
    *args: Any,
    name: str,
    write_set: WriteSet,
    redo: bool = False,
    **options: Any,
) -> T | None: ...


@overload
async def execute_job(
    activity: Callable[..., T] | str,
    *args: Any,
    name: str,
    write_set: WriteSet,
    redo: bool = False,
    **options: Any,
) -> T | None: ...


async def execute_job(
    activity: Any,
    *args: Any,
    name: str,
    write_set: WriteSet,
    redo: bool = False,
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
        write_set: As for `Client.assign_job`.
        redo: As for `Client.assign_job`.
        options: The options of `workflow.execute_activity`. `heartbeat_timeout` defaults to 10 s.

    Returns:
        The activity's result, or `None` if the job had already finished.
    """
    return await execute_assigned(
        activity, *args, job=name, write_set=write_set, strict=True, redo=redo, **options
    )


@overload
async def execute_assigned(
    activity: Callable[..., Awaitable[T]],
    *args: Any,
    job: str,
    write_set: WriteSet,
    strict: bool = False,
    redo: bool = False,
    **options: Any,
) -> T | None: ...


@overload
async def execute_assigned(
    activity: Callable[..., T] | str,
    *args: Any,
    job: str,
    write_set: WriteSet,
    strict: bool = False,
    redo: bool = False,
    **options: Any,
) -> T | None: ...


async def execute_assigned(
    activity: Any,
    *args: Any,
    job: str,
    write_set: WriteSet,
    strict: bool = False,
    redo: bool = False,
    **options: Any,
) -> Any:
    """Superseded by `execute_job`, which is this call with `strict=True` and describes the arguments.

    Without `strict`, a retry can skip or repeat a write.
    """
    if not (assignment := await _assign(job, write_set, strict, redo)):
        return None
    options.setdefault("heartbeat_timeout", HEARTBEAT_TIMEOUT)
    try:
        return await workflow.execute_activity(activity, args=[assignment, *args], **options)
    except (ActivityError, asyncio.CancelledError) as error:
        cause = error.__cause__
        if not (isinstance(cause, ApplicationError) and cause.type == "AssignmentPaused"):
            await _cancel(assignment)
        raise


async def _assign(job: str, write_set: WriteSet, strict: bool, redo: bool) -> str | None:
    # An older assigner takes two arguments. It fails on more, and Temporal retries until a newer one polls.
    flags = (strict, redo) if strict or redo else ()
    assigning = _start(ASSIGN, job, entries(write_set), *flags)
    try:
        return await asyncio.shield(assigning)
    except asyncio.CancelledError:
        # The write set can be granted before the cancellation reaches the assigner.
        assigning.cancel()
        with suppress(ActivityError):
            if assignment := await assigning:
                await _cancel(assignment)
        raise


async def _cancel(assignment: str) -> None:
    # If this fails, the assignment expires. The caller needs the job's own error.
    with suppress(ActivityError):
        await asyncio.shield(_start(CANCEL, assignment))


def _start(name: str, *args: object) -> "workflow.ActivityHandle[str | None]":
    return workflow.start_activity(
        name,
        args=args,
        task_queue=workflow.info().task_queue + QUEUE_SUFFIX,
        start_to_close_timeout=timedelta(seconds=2 * ATTEMPT_WAIT_S),
        heartbeat_timeout=HEARTBEAT_TIMEOUT,
        cancellation_type=workflow.ActivityCancellationType.WAIT_CANCELLATION_COMPLETED,
    )
