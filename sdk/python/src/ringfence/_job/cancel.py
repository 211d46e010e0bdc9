"""Canceling a job through one of its IDs."""

from collections import OrderedDict
from contextlib import suppress
from typing import Literal

from .._common.log import log
from .._common.types import Json
from .._transport.session import Session, new_key
from ..errors import AssignmentPaused, Error, NotFound
from .ids import checked, path_of

MAX_FAILED_TAKES = 10_000


class FailedTakes:
    """The latest IDs that a client has tried to take, unless it has then finished or paused their job.

    A duplicate message is no failure, or it would keep a later cancellation from ending the job.
    """

    def __init__(self) -> None:
        self._ids: OrderedDict[str, None] = OrderedDict()

    def __contains__(self, job_id: str) -> bool:
        return job_id in self._ids

    def add(self, job_id: str) -> None:
        self.discard(job_id)
        self._ids[job_id] = None
        if len(self._ids) > MAX_FAILED_TAKES:
            self._ids.popitem(last=False)

    def discard(self, job_id: str) -> None:
        self._ids.pop(job_id, None)

    async def note_error(self, session: Session, job_id: str, error: BaseException) -> None:
        """Record the error of a request to take an ID."""
        # The worker that holds the job may belong to this client, so its entry stays.
        if isinstance(error, Error) and error.code == "write_set_conflict":
            return
        if isinstance(error, AssignmentPaused) and not await _is_late(session, job_id):
            self.discard(job_id)
        else:
            self.add(job_id)


async def _is_late(session: Session, job_id: str) -> bool:
    """The cluster refuses an ID that was paused in the same way after its job has continued."""
    with suppress(Error):
        return _has_continued(await session.get(path_of(job_id)), job_id)
    return False


def _has_continued(job: Json, job_id: str) -> bool:
    return bool(job["id"].upper() != job_id.upper() or job["continued_by"])


async def cancel(session: Session, job_id: str, only_this_id: bool | None, failed: FailedTakes) -> None:
    checked(job_id)
    if only_this_id is None and job_id in failed:
        if await _end_unless_outdated(session, job_id):
            log.warning(
                "the job of %s was not canceled, because that ID is outdated or stopped, and this client's "
                "`take` of it has failed; pass only_this_id=False to cancel the job, or only_this_id=True to "
                "confirm this",
                job_id,
            )
    elif only_this_id:
        await _end_unless_outdated(session, job_id)
    else:
        await _cancel_job(session, job_id)


async def _end_unless_outdated(session: Session, job_id: str) -> bool:
    """End an ID, and return whether it was outdated instead, so that its job can continue under another."""
    # Ending an ID that was paused would also end the later one. The cluster may have evicted the job.
    with suppress(NotFound):
        job = await session.get(path_of(job_id))
        has_expired = job["state"] == "expired" and not job.get("is_paused")
        # A queue's last retry can also be the job's, whose fate is then a person's decision.
        if _has_continued(job, job_id) or has_expired or job.get("is_stopped"):
            return True
    await _end(session, job_id, "end")
    return False


async def _cancel_job(session: Session, job_id: str) -> None:
    if await _end(session, job_id, "end"):
        return
    # Only a revocation cancels a job through an expired ID. The job can outlast the run of that ID.
    with suppress(NotFound):
        if (await session.get(f"/v1/runs/{job_id}"))["state"] != "expired":
            return
    await _end(session, job_id, "revoke")


async def _end(session: Session, job_id: str, verb: Literal["end", "revoke"]) -> bool:
    """Return whether the job was canceled."""
    try:
        await session.post(f"/v1/runs/{job_id}/{verb}", {"reason": "canceled"}, new_key())
    except Error as error:
        # The cluster has evicted the ended run, or it ended in another way.
        if not (isinstance(error, NotFound) or error.code == "invalid_transition"):
            raise
        return False
    return True
