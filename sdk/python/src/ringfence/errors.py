"""The exceptions of the SDK."""

import math
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import httpx

__all__ = [
    "AlreadyWritten",
    "ApprovalDenied",
    "ApprovalPending",
    "AssignmentCanceled",
    "AssignmentError",
    "AssignmentExpired",
    "AssignmentFinished",
    "AssignmentPaused",
    "Busy",
    "ConfigurationError",
    "Conflict",
    "Error",
    "Failed",
    "Forbidden",
    "ForeignAssignment",
    "Frozen",
    "Gone",
    "InvalidRequest",
    "LeaseLost",
    "NoEffect",
    "NotFound",
    "OutcomeUnknown",
    "Stale",
    "StepError",
    "Unauthorized",
    "Unavailable",
    "WriteLost",
    "WriteRejected",
    "from_problem",
]


class Error(Exception):
    """The base of all exceptions. Match on the class or on `code`, not on the message."""

    code: str = "internal"
    """The machine-readable cause, such as `write_set_conflict`."""
    key: str | None = None
    """The idempotency key of the request, if it had one."""
    in_doubt: bool = False
    """Whether an attempt got no conclusive response, and may have taken effect."""

    def __init__(
        self, message: str, *, code: str | None = None, problem: Mapping[str, Any] | None = None
    ) -> None:
        super().__init__(message)
        self.problem = dict(problem or {})
        """The cluster's error response, or the IDs of the objects concerned."""
        self.code = code or self.problem.get("error", self.code)
        self.status: int | None = self.problem.get("status")
        """The HTTP status, if the error is a response."""


class ConfigurationError(Error):
    """A connection setting is missing or invalid."""

    code = "configuration"


class InvalidRequest(Error, ValueError):
    """An argument is invalid."""

    code = "invalid_field"


class Unauthorized(Error):
    """The credential is invalid, expired or revoked."""


class Forbidden(Error):
    """The credential lacks a permission."""


class NotFound(Error):
    """The object does not exist in this tenant."""


class Conflict(Error):
    """The request conflicts with the current state, such as another run's lease."""


class Stale(Error):
    """A fence, version or approval is out of date."""


class Gone(Error):
    """The object has ended or is no longer retained."""


class Busy(Error):
    """A limit was reached, or another executor is at work."""


class Unavailable(Error):
    """No node served the request, and it had no effect."""

    code = "unreachable"


class OutcomeUnknown(Error):
    """The request or operation may have taken effect. Retry only with `key`."""

    code = "outcome_unknown"
    in_doubt = True


class LeaseLost(Gone):
    """The lease can no longer be used."""

    code = "lease_ended"

    @property
    def reason(self) -> str | None:
        """The cause of the loss, such as `expired` or `revoked`."""
        return self.problem.get("reason")


class Frozen(Busy):
    """A freeze stops the lease, which is still held. `Lease.wait_while_frozen` waits for its end."""

    code = "frozen"

    @property
    def reason(self) -> str | None:
        """The reason that was given for the freeze."""
        return self.problem.get("reason")


class ApprovalPending(Busy):
    """No approver has decided yet."""

    code = "approval_pending"
    approvals: Sequence[str] = ()
    """The ID of the pending request, for `TakenLease.pause`. Empty if the wait has another cause."""


class ApprovalDenied(Conflict):
    """An approver denied the request."""

    code = "approval_denied"


class AssignmentError(Error):
    """A job cannot be taken, and another try will not change that.

    The HTTP API calls a job an assignment.
    """


class AssignmentFinished(AssignmentError, Gone):
    """A worker has finished the job."""

    code = "assignment_finished"


class AssignmentExpired(AssignmentError, Gone):
    """The job has ended unfinished. Unless this is `AssignmentCanceled`, assign it again."""

    code = "assignment_expired"


class AssignmentCanceled(AssignmentExpired):
    """The job was canceled or revoked. Do not assign it again without a decision to redo it."""


class AssignmentPaused(AssignmentError, Gone):
    """A worker has paused the job, or it has stopped at its `max_attempts`. `continue_job` continues it."""

    code = "assignment_expired"


class ForeignAssignment(AssignmentError, Forbidden):
    """The job is unknown in this cluster and tenant, or is meant for other workers."""

    code = "foreign_assignment"


class StepError(Error):
    """A job breaks a rule of steps or of resuming. Change its code, because a retry fails too."""

    code = "invalid_step"


class AlreadyWritten(Conflict):
    """An earlier request of this step or this `retry_on_conflict` took effect, and this one did not.

    Catch it inside the function, and return the result from `response` or `created`.
    """

    code = "already_written"
    response: "httpx.Response | None" = None
    """The response to the earlier request, or `None` if the target no longer has it."""
    created: Sequence[str] = ()
    """The IDs of the resources that it created in protected tables, such as `["order/7"]`.

    A guard has them even if it has not stored the response. A long list is truncated.
    """


class WriteRejected(Error):
    """A step's function returned, but its write had no effect, or `retry_on_conflict` has given up.

    The step can run again. A job that can do without the write catches this outside the step, and checks
    `status`. Once a later step has written, a retry of the job raises this again and sends nothing, unless
    the write was stale, was throttled or needed approval.
    """

    code = "write_rejected"
    response: Any = None
    """The response, as the HTTP library returned it, or `None` if there was none."""


class WriteLost(Conflict):
    """A restore of a service's database has lost a write of the job. Check it, and assign it with `redo`."""

    code = "invalid_transition"


class Failed(Error):
    """An operation failed without effect. Raise it in a run-once function to record that outcome."""

    code = "operation_failed"


class NoEffect(Error):
    """A run-once function had no effect. Raise it there to keep the slot and approval for a later call."""

    code = "no_effect"
    # When it last left a run-once function, which shows an enclosing one that it is not its own.
    _seen_at = -math.inf

    def __init__(
        self,
        message: str = "the function had no effect; call it again",
        *,
        code: str | None = None,
        problem: Mapping[str, Any] | None = None,
    ) -> None:
        super().__init__(message, code=code, problem=problem)


_BY_CODE: dict[str, type[Error]] = {
    kind.code: kind
    for kind in (
        OutcomeUnknown,
        LeaseLost,
        ApprovalPending,
        ApprovalDenied,
        AssignmentFinished,
        AssignmentExpired,
        ForeignAssignment,
    )
}
_BY_CATEGORY: dict[str, type[Error]] = {
    "invalid": InvalidRequest,
    "unauthorized": Unauthorized,
    "forbidden": Forbidden,
    "not_found": NotFound,
    "conflict": Conflict,
    "stale": Stale,
    "gone": Gone,
    "busy": Busy,
    "unavailable": Unavailable,
}


def _class_of(problem: Mapping[str, Any]) -> type[Error]:
    code, field = problem["error"], problem.get("field")
    if field == "step" and code in ("forbidden", "invalid_transition", "fingerprint_conflict"):
        return StepError
    if field == "redo" and code == WriteLost.code:
        return WriteLost
    if code == AssignmentExpired.code and problem.get("state") == "canceled":
        return AssignmentCanceled
    if code == AssignmentPaused.code and field == "paused":
        return AssignmentPaused
    return _BY_CODE.get(code) or _BY_CATEGORY.get(problem.get("category", ""), Error)


def from_problem(problem: Mapping[str, Any]) -> Error:
    """Convert an `application/problem+json` body to its exception."""
    message = f"{problem['error']}: {problem.get('detail')}"
    if field := problem.get("field"):
        unit = ", in milliseconds; the SDK's durations are in seconds" if field.endswith("_ms") else ""
        message += f" (field {field}{unit})"
    return _class_of(problem)(message, problem=problem)
