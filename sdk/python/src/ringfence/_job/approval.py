"""The approval of a step's write to a guard.

The worker only claims an operation under the step's key. The cluster starts that operation once it is
approved, and ends it according to the step's events.
"""

import math
import re
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Literal

from .._common.time import now
from .._common.types import Json, present
from .._lease.lease import RETRY_S
from .._request.position_header import for_approval
from .._request.responses import field_of
from .._transport.api import wait_for_approval
from .._transport.freeze import is_freeze, wait_until_lifted
from .._transport.operations import find
from .._transport.session import Session
from ..errors import ApprovalDenied, ApprovalPending, Error, Forbidden, Stale, Unauthorized
from .job import HeldJob

STATEMENT = "Ringfence-Approval"
# Has the fingerprint of a denied command, for which a guard need not make another summary.
DENIED = "Ringfence-Denied"
_OPTIONAL_FIELDS = ("expected_version", "further_actions", "covers", "read_positions", "summary")
_ONE_VERSION = re.compile(r'(?:W/)?"?([^",*\s]+)"?')


@dataclass(frozen=True)
class Decision:
    kind: Literal["approved", "outdated", "spent"]
    """`outdated` is a request that ended undecided, and `spent` a key that cannot get this approval."""
    statement: str | None = None


def claim_for(request: Any, response: Any) -> Json | None:
    """Return the operation that a guard wants approved, if its response describes one."""
    if field_of(response, "error") != "approval_required" or not field_of(response, "action"):
        return None

    # Beside `Ringfence-If-Version`, `If-Match` is the application's own ETag.
    condition = request.headers.get("Ringfence-If-Version", request.headers.get("If-Match", ""))
    version = _ONE_VERSION.fullmatch(str(condition))

    claim = {name: field_of(response, name) for name in ("resource", "action", "command")}
    further = {
        name: field_of(response, name) for name in ("further_actions", "covers", "read_positions", "summary")
    }
    if isinstance(positions := further["read_positions"], str):
        further["read_positions"] = for_approval(positions)
    return claim | present(expected_version=version[1] if version else None, **further)


async def summarized_request(session: Session, key: str) -> Json | None:
    """Return the key's request for approval, if it has a summary. A failure only costs a dry run."""
    with suppress(Error):
        operation = await find(session, key)
        return operation if operation and operation.get("summary") else None
    return None


async def start_approved(session: Session, operation: Json) -> str | None:
    """Start an approved operation by repeating its claim, and return its statement."""
    claim = {name: operation.get(name) for name in ("resource", "action", "command")}
    claim |= present(**{name: operation.get(name) for name in _OPTIONAL_FIELDS})
    with suppress(Error):
        claimed = await session.post("/v1/operations", claim, operation["key"])
        if claimed["state"] == "running" and claimed.get("approval"):
            statement: str | None = (await session.get(f"/v1/approvals/{claimed['approval']}")).get(
                "statement"
            )
            return statement
    return None


async def obtain(job: HeldJob, session: Session, key: str, claim: Json, deadline: float) -> Decision:
    """Request an approval, or continue the key's request. Raise `ApprovalPending` or `ApprovalDenied`."""
    try:
        # A create can have asked before the job had read anything. With positions, it would ask again.
        earlier = await find(session, key) if "read_positions" in claim and "summary" not in claim else None
        if earlier and not earlier.get("read_positions"):
            claim = {name: each for name, each in claim.items() if name != "read_positions"}
        return await _claim_until_decided(job, session, key, claim, deadline)
    except Error as error:
        if error.code in ("fingerprint_conflict", "key_retired"):
            return Decision("spent")
        if is_freeze(error):
            await wait_until_lifted(session, error, job.lease.grant)
            return Decision("outdated")
        if isinstance(error, Stale):
            return Decision("outdated")
        if isinstance(error, Forbidden) and error.problem.get("field") == "policy":
            message = f"{claim['action']} on {claim['resource']} was denied: {error.problem.get('detail')}"
            raise ApprovalDenied(message) from error
        if isinstance(error, Unauthorized) or error.code == "run_ended":
            job.lease.raise_if_lost(error)
        raise


async def _claim_until_decided(
    job: HeldJob, session: Session, key: str, claim: Json, deadline: float
) -> Decision:
    while True:
        job.lease.grant()
        operation = await session.post("/v1/operations", claim, key)
        state, approval = operation["state"], operation.get("approval")
        job.debug("the write needs the operation %s, which is %s", operation["id"], state)

        if state in ("running", "unknown"):
            # An operation has no approval if the policy has changed since the grant.
            approved = await session.get(f"/v1/approvals/{approval}") if approval else {}
            return Decision("approved", approved.get("statement"))

        if state == "awaiting_approval" or operation.get("cancel_reason") == "approval_denied":
            wait_s = None if deadline == math.inf else max(deadline - now(), 0)
            await wait_for_approval(session, approval, wait_s)
        elif state != "queued":
            return Decision("spent")
        elif now() < deadline:
            await session.io.sleep(RETRY_S)
        else:
            message = f"{operation['id']} waits for another operation on its resource; call the step again"
            raise ApprovalPending(message, problem={"approval": approval, "operation": operation["id"]})
