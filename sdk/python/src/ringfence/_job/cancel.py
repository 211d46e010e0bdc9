"""Canceling a job through one of its IDs."""

from collections import OrderedDict
from contextlib import suppress
from typing import Literal

from .._common.log import log
from .._common.types import Json
from .._transport.session import Session, new_key
from ..errors import AssignmentPaused, Error, NotFound
from .assignment_ids import checked, path_of

MAX_FAILED_TAKES = 10_000


class FailedTakes:
    """The latest IDs that a client has tried to take, unless it has then finished or paused their job.

    A duplicate message is no failure, or it would keep a later cancellation from ending the job.
    """

    def __init__(self) -> None:
        self._ids: OrderedDict[str, None] = OrderedDict()

    def __contains__(self, assignment: str) -> bool:
        return assignment in self._ids

    def add(self, assignment: str) -> None:
        self.discard(assignment)
        self._ids[assignment] = None
        if len(self._ids) > MAX_FAILED_TAKES:
            self._ids.popitem(last=False)

    def discard(self, assignment: str) -> None:
        self._ids.pop(assignment, None)

    async def note_error(self, session: Session, assignment: str, error: BaseException) -> None:
        """Record the error of a request to take an ID."""
        # The worker that holds the job may belong to this client, so its entry stays.
        if isinstance(error, Error) and error.code == "write_set_conflict":
            return
        if isinstance(error, AssignmentPaused) and not await _is_late(session, assignment):
            self.discard(assignment)
        else:
            self.add(assignment)


async def _is_late(session: Session, assignment: str) -> bool:
    """The cluster refuses an ID that was paused in the same way after its job has continued."""
    with suppress(Error):
        return _has_continued(await session.get(path_of(assignment)), assignment)
    return False


def _has_continued(job: Json, assignment: str) -> bool:
    return bool(job["id"].upper() != assignment.upper() or job["continued_by"])


async def cancel(session: Session, assignment: str, only_this_id: bool | None, failed: FailedTakes) -> None:
    checked(assignment)
    if only_this_id is None and assignment in failed:
        if await _end_unless_outdated(session, assignment):
            log.warning(
                "the job of %s was not canceled, because that ID is outdated and this client's `take` of it "
                "has failed; pass only_this_id=False to cancel the job, or only_this_id=True to confirm this",
                assignment,
            )
    elif only_this_id:
        await _end_unless_outdated(session, assignment)
    else:
        await _cancel_job(session, assignment)


async def _end_unless_outdated(session: Session, assignment: str) -> bool:
    """End an ID, and return whether it was outdated instead, so that its job can continue under another."""
    # Ending an ID that was paused would also end the later one. The cluster may have evicted the job.
    with suppress(NotFound):
        job = await session.get(path_of(assignment))
        if _has_continued(job, assignment) or (job["state"] == "expired" and not job.get("is_paused")):
            return True
    await _end(session, assignment, "end")
    return False


async def _cancel_job(session: Session, assignment: str) -> None:
    if await _end(session, assignment, "end"):
        return
    # Only a revocation cancels a job through an expired ID. The job can outlast the run of that ID.
    with suppress(NotFound):
        if (await session.get(f"/v1/runs/{assignment}"))["state"] != "expired":
            return
    await _end(session, assignment, "revoke")


async def _end(session: Session, assignment: str, verb: Literal["end", "revoke"]) -> bool:
    """Return whether the job was canceled."""
    try:
        await session.post(f"/v1/runs/{assignment}/{verb}", {"reason": "canceled"}, new_key())
    except Error as error:
        # The cluster has evicted the ended run, or it ended in another way.
        if not (isinstance(error, NotFound) or error.code == "invalid_transition"):
            raise
        return False
    return True
