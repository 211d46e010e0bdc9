"""The orchestrator's side: activities that create, continue and cancel jobs."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Any

import temporalio.client
from temporalio import activity
from temporalio.exceptions import ApplicationError, ApplicationErrorCategory
from temporalio.worker import Worker

from .._client import AsyncClient
from .._common.time import Duration, now
from .._common.types import OneOf, Scope, SomeOf
from .._lease.lease import RETRY_S
from ..errors import (
    ApprovalPending,
    AssignmentFinished,
    AssignmentPaused,
    ConfigurationError,
    Conflict,
    Error,
    InvalidRequest,
)
from ._failures import classified_errors
from ._heartbeats import heartbeats_in_task

# Workflow histories record these names, and the activities' arguments.
ASSIGN = "ringfence.assign"
CANCEL = "ringfence.cancel_assignment"
CONTINUE = "ringfence.continue_job"
QUEUE_SUFFIX = "-ringfence"
# Identifies, in its ID, an activity that pauses for approvals.
WAITS_SUFFIX = "-waits-for-approval"

# Less than the time for which a job keeps its position in the queue without a request.
NEXT_ATTEMPT_DELAY = timedelta(milliseconds=100)
# A job stays in the queue for longer if another request waits for it too, or if it awaits admission.
LEAVE_QUEUE_WAIT_S = 15
# The cluster's limit on waiters. With fewer slots, waiting jobs would hold up independent ones, and the
# cancellations that they wait for.
MAX_ACTIVITIES = 100_000


def assigner(
    temporal: temporalio.client.Client,
    client: AsyncClient,
    *,
    task_queue: str,
    workers: Sequence[str] = (),
    expires_in: Duration | None = None,
    lifetime: Duration | None = None,
    max_attempts: int | None = None,
) -> Worker:
    """Return the Temporal worker that creates, continues and cancels jobs for `execute_job`.

    It polls its own task queue, so a job that waits for its write set occupies no slot of your workers.

    Args:
        temporal: The connection to Temporal.
        client: A client with the orchestrator's token. Job names and keys are scoped by that token's name,
            so all replicas of an assigner must have the same one.
        task_queue: The task queue of the workflows. The assigner polls this name followed by `-ringfence`.
        workers: As for `Client.assign_job`.
        expires_in: As for `Client.assign_job`.
        lifetime: As for `Client.assign_job`.
        max_attempts: As for `Client.assign_job`. A job that stops is not canceled, and `execute_job` fails
            with `AssignmentPaused` until a person has continued it.
    """
    if not isinstance(client, AsyncClient):
        raise ConfigurationError(f"an assigner needs a ringfence.AsyncClient, not {type(client).__name__}")

    @activity.defn(name=ASSIGN)
    async def assign(
        job: str,
        write_set: list[dict[str, Any]],
        strict: bool = False,
        redo: bool = False,
        pool: list[dict[str, Any]] | None = None,
        pool_count: int = 1,
    ) -> str | None:
        scopes: list[Scope | OneOf] = [Scope(**entry) for entry in write_set]
        if pool:
            scopes.append(SomeOf(pool_count, [Scope(**entry) for entry in pool]))
        reserve = partial(
            client.assign_job,
            job,
            scopes,
            workers=workers,
            expires_in=expires_in,
            wait=math.inf,
            lifetime=lifetime,
            max_attempts=max_attempts,
        )
        with heartbeats_in_task(), classified_errors():
            # A job in its place would begin with an empty history, and repeat the writes of earlier workers.
            if not strict:
                raise InvalidRequest(
                    f"job {job!r} is assigned without `strict`, which is not supported; check its writes, "
                    "and use `execute_job` with a new name"
                )
            try:
                return await _within_attempt(_reserve(reserve, redo))
            except asyncio.CancelledError:
                # The response to a grant may have been on its way. The workflow cancels the ID that it gets.
                if _is_canceled_by_workflow() and (job_id := await _find_granted(client, job, reserve)):
                    return job_id
                raise
        return None

    @activity.defn(name=CANCEL)
    async def cancel(job_id: str, only_this_id: bool = True) -> None:
        with heartbeats_in_task(), classified_errors():
            await client.cancel_assignment(job_id, only_this_id=only_this_id)

    @activity.defn(name=CONTINUE)
    async def continue_if_ready(job_id: str) -> str | None:
        with heartbeats_in_task(), classified_errors():
            return await _continue_if_ready(client, job_id)
        return None

    return Worker(
        temporal,
        task_queue=task_queue + QUEUE_SUFFIX,
        activities=[assign, cancel, continue_if_ready],
        max_concurrent_activities=MAX_ACTIVITIES,
    )


async def _within_attempt(reserving: Awaitable[str]) -> str:
    """Hand a wait on to the activity's next attempt before this one times out.

    The cluster was asked for an unlimited wait, which the next attempt continues. Temporal's own retry would
    come later with each attempt, and soon too late to keep the job's position.
    """
    timeout = activity.info().start_to_close_timeout
    try:
        return await asyncio.wait_for(reserving, timeout.total_seconds() / 2 if timeout else None)
    except asyncio.TimeoutError:
        raise ApplicationError(
            "the job still waits for its write set",
            type="Conflict",
            next_retry_delay=NEXT_ATTEMPT_DELAY,
            category=ApplicationErrorCategory.BENIGN,
        ) from None


async def _reserve(reserve: Callable[..., Awaitable[str]], redo: bool) -> str:
    # A person may have canceled the job since an earlier attempt reopened it. This then raises.
    if redo and activity.info().attempt > 1:
        with suppress(AssignmentFinished):
            await reserve()
    return await reserve(redo=redo)


async def _continue_if_ready(client: AsyncClient, job_id: str) -> str:
    try:
        await client.wait_until_ready(job_id, timeout=0)
    except ApprovalPending as error:
        # Temporal's retries are the timer, because they add no events to the workflow's history.
        benign = ApplicationErrorCategory.BENIGN
        raise ApplicationError(str(error), type="ApprovalPending", category=benign) from None

    try:
        return await _within_attempt(client.continue_job(job_id, wait=math.inf))
    except Conflict as error:
        if error.code != "invalid_transition":
            raise
        raise AssignmentPaused(f"the job is ready, but was not continued: {error}") from error


def _is_canceled_by_workflow() -> bool:
    """After any other cancellation, such as a shutdown, the activity's retry needs the reservation."""
    details = activity.cancellation_details()
    return bool(details and details.cancel_requested)


async def _find_granted(client: AsyncClient, job: str, reserve: Callable[..., Awaitable[str]]) -> str | None:
    """Return the job's ID if an abandoned request has got its write set.

    A resend would put a job that still waits back into the queue, so this first lets the wait end. Such a job
    is not canceled, and can be assigned again.
    """
    deadline = now() + LEAVE_QUEUE_WAIT_S
    # If this fails, the job expires.
    with suppress(Error):
        while now() < deadline:
            await asyncio.sleep(RETRY_S)
            states = {each["state"] async for each in client.jobs(job=job)}
            if "waiting" not in states:
                # The list includes other principals' jobs of that name, so only a resend gives the right ID.
                return await reserve(wait=0) if "reserved" in states else None
    return None
