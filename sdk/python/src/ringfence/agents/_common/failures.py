"""Classifies the failure of a write."""

from dataclasses import dataclass
from typing import Any

from ..._request.responses import field_of, resources_to_read

REFUSED, DENIED, PENDING, STALE, OTHER = "refused", "denied", "pending", "stale", "other"
UNREAD = "unread"
"""The gateway requires a read, which the conversation has not made in this job."""
FORBIDDEN = "forbidden"
"""The guard or the gateway has no such route for agents, or will never admit this write of the job."""
REJECTED = "rejected"
"""The service has rejected the write for a cause that may pass, such as an expired credential."""
SLOT_USED = "slot_used"
"""The call has finished without a write, because another has used its run-once slot."""
REFUSING_STATUSES = (400, 404, 410, 422)
_INVALID_COMMANDS = (
    "duplicate_field",
    "inexact_number",
    "invalid_field",
    "invalid_resource",
    "invariant_violated",
    "malformed_json",
    "mutable_reference",
    "unknown_field",
)


@dataclass(frozen=True)
class Failure:
    kind: str = OTHER
    status: int | None = None
    subjects: tuple[str, ...] = ()
    """Digests of the resource and the target of the write."""
    to_read: tuple[str, ...] = ()
    """After the conflict of an approved write, its service's origin and digests of the resources to read.

    The origin is empty if the route requires a direct read.
    """

    @property
    def is_final(self) -> bool:
        return self.kind in (REFUSED, DENIED)


def is_outage(status: int) -> bool:
    return status in (408, 429) or status >= 499


def is_rejection(status: int) -> bool:
    return status >= 400 and not is_outage(status)


def kind_of(response: Any, is_gateway: bool) -> str:
    status, headers = response.status_code, response.headers
    gateway_code = headers.get("Ringfence-Error")
    is_problem = field_of(response, "category") and field_of(response, "resolver")
    code = gateway_code or (is_problem and field_of(response, "error"))

    if status == 412 or code == "stale_version" or (status == 428 and "Ringfence-Resource" in headers):
        return STALE
    if resources_to_read(response):
        return STALE
    if gateway_code == "precondition_required":
        return UNREAD
    is_closed = field_of(response, "field") in ("route", "operation")
    if gateway_code == "not_found" or (code == "forbidden" and is_closed):
        return FORBIDDEN
    # The SDK can request an approval only if the guard names the action to approve.
    if code == "approval_required" and not gateway_code and not field_of(response, "action"):
        return FORBIDDEN
    if code in ("action_not_permitted", "approval_mismatch", "out_of_scope"):
        return FORBIDDEN
    if code == "approval_pending":
        return PENDING
    if code == "approval_denied" or (code == "forbidden" and field_of(response, "field") == "policy"):
        return DENIED
    if code in _INVALID_COMMANDS:
        return REFUSED

    # Behind a guard, `not_found` comes from the handler.
    is_from_service = not gateway_code and (not code or code == "not_found")
    is_write = not is_gateway or "Ringfence-Operation" in headers
    if not (is_from_service and is_write and is_rejection(status)):
        return OTHER
    return REFUSED if status in REFUSING_STATUSES else REJECTED
