"""The cluster's rejection of a claim or a start during a freeze, which only delays it."""

from collections.abc import Callable

from .._common.log import log
from .._common.types import Json
from ..errors import Error
from .session import Session

POLL_S = 1.0


def is_freeze(error: Error) -> bool:
    return error.code == "forbidden" and error.problem.get("field") == "freeze"


async def wait_until_lifted(
    session: Session, error: Error, check: Callable[[], object] = lambda: None
) -> None:
    """Wait for the end of the freeze that `error` names. `check` can raise to end the wait.

    This polls with a read, because the audit journal would record each rejected request.
    """
    log.warning("waiting, because %s", error.problem.get("detail"))
    scope = error.problem.get("resource")
    while any(freeze["scope"] == scope for freeze in (await session.get("/v1/freeze"))["freezes"]):
        check()
        await session.io.sleep(POLL_S)


async def is_voided_by_freeze(session: Session, operation: Json) -> bool:
    """Return whether a freeze has superseded the operation's approval, so that a new claim asks again."""
    if not operation.get("approval"):
        return False
    approval = await session.get(f"/v1/approvals/{operation['approval']}")
    return approval["state"] == "superseded" and bool(approval.get("reason"))
