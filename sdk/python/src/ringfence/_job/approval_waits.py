"""The part of approvals that the queues share: pausing a job for an approver, and recognizing a denial."""

from collections.abc import Sequence

from .._request.responses import field_of
from .._transport.session import route
from ..errors import ApprovalDenied, ApprovalPending, Error
from .takeover import Takeover

MIN_POLL_S = 1
MAX_POLL_S = 15


async def pause_if_pending(takeover: Takeover, error: Exception) -> bool:
    """Pause the job if its function has failed only for lack of a decision, and return whether it waits."""
    if takeover.outcome or takeover.ending_error:
        return bool(takeover.waits_for) and _is_pending(error)
    if not _is_pending(error):
        return False

    if approvals := await _approvals_of(takeover, error):
        await takeover.pause(approvals)
    return bool(approvals)


def is_denial(error: Exception) -> bool:
    """Return whether a job's function has failed on a denial, which each retry would get again."""
    return isinstance(error, ApprovalDenied) or _is_rejection(error, ApprovalDenied.code)


def _is_pending(error: Exception) -> bool:
    is_own = isinstance(error, Error) and error.code in (ApprovalPending.code, "job_unfinished")
    return is_own or _is_rejection(error, ApprovalPending.code)


def _is_rejection(error: Exception, code: str) -> bool:
    # A gateway's rejection arrives as `WriteRejected`, or as the error of `raise_for_status`.
    headers = getattr(getattr(error, "response", None), "headers", None) or {}
    return bool(headers.get("Ringfence-Error") == code)


async def _approvals_of(takeover: Takeover, error: Exception) -> Sequence[str]:
    response = getattr(error, "response", None)
    if response is None:
        return getattr(error, "approvals", ())
    if not isinstance(operation := field_of(response, "operation"), str):
        return ()
    approval = (await takeover.run.session.get(route("/v1/operations/{}", operation))).get("approval")
    return [approval] if approval else ()
