"""The orchestrator's side: activities that create and cancel assignments."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import temporalio.client
from temporalio import activity
from temporalio.worker import Worker

from .._assignment import raise_if_canceled
from .._client import AsyncClient
from .._time import Duration
from .._types import Scope
from ..errors import AssignmentFinished, ConfigurationError, Conflict
from ._failures import classified_errors
from ._heartbeats import heartbeats_in_task

# Workflow histories record these names.
ASSIGN = "ringfence.assign"
CANCEL = "ringfence.cancel_assignment"
QUEUE_SUFFIX = "-ringfence"

ATTEMPT_WAIT_S = 3600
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
) -> Worker:
    """Return the Temporal worker that creates and cancels jobs for `execute_job`.

    It polls its own task queue, so a job that waits for its write set occupies no slot of your workers.

    Args:
        temporal: The connection to Temporal.
        client: A client with the orchestrator's token. Job names and keys are scoped by that token's name,
            so all replicas of an assigner must have the same one.
        task_queue: The task queue of the workflows. The assigner polls this name followed by `-ringfence`.
        workers: As for `Client.assign_job`.
        expires_in: As for `Client.assign_job`.
        lifetime: As for `Client.assign_job`.
    """
    if not isinstance(client, AsyncClient):
        raise ConfigurationError(f"an assigner needs a ringfence.AsyncClient, not {type(client).__name__}")

    @activity.defn(name=ASSIGN)
    async def assign(
        job: str, write_set: list[dict[str, Any]], strict: bool = False, redo: bool = False
    ) -> str | None:
        scopes = [Scope(**entry) for entry in write_set]
        reserve = partial(
            _assign,
            client,
            job,
            scopes,
            workers=workers,
            expires_in=expires_in,
            wait=ATTEMPT_WAIT_S,
            lifetime=lifetime,
            strict=strict,
        )
        with heartbeats_in_task(), classified_errors():
            # A person may have canceled the job since an earlier attempt reopened it. This then raises.
            if strict and redo and activity.info().attempt > 1:
                with suppress(AssignmentFinished):
                    await reserve()
            return await reserve(redo=redo)
        return None

    @activity.defn(name=CANCEL)
    async def cancel(assignment: str) -> None:
        with heartbeats_in_task(), classified_errors():
            await client.cancel_assignment(assignment, only_this_id=True)

    return Worker(
        temporal,
        task_queue=task_queue + QUEUE_SUFFIX,
        activities=[assign, cancel],
        max_concurrent_activities=MAX_ACTIVITIES,
    )


async def _assign(client: AsyncClient, job: str, scopes: list[Scope], **options: Any) -> str:
    try:
        return await client.assign(job, scopes, **options)
    except Conflict as error:
        # Temporal would retry this error, and so revive a job that is not strict.
        await raise_if_canceled(client._session, job, error)
        raise
