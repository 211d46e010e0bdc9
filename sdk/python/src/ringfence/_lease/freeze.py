"""Waits for a grant that permits writes. During a freeze, renewals keep a lease, but bring no such grant."""

import base64
import json
from dataclasses import replace
from typing import Any

from .._common.log import log
from .._common.time import now
from .._transport.freeze import POLL_S
from ..errors import Frozen
from .hold import Hold
from .lease import LeaseState

_MAX_RENEWAL_WAIT_S = 5
_CHECK_S = 0.02


def _claim_of(grant: str, name: str) -> Any:
    try:
        return json.loads(base64.urlsafe_b64decode(grant.split(".")[1] + "==")).get(name)
    except (ValueError, IndexError, AttributeError):
        return None


def freeze_of(grant: str) -> str | None:
    """Return the reason for the freeze during which a grant was signed."""
    reason: str | None = _claim_of(grant, "frozen")
    return reason


def has_freeze_between(earlier_grant: str, later_grant: str) -> bool:
    return bool(_claim_of(earlier_grant, "last_freeze") != _claim_of(later_grant, "last_freeze"))


def _freeze_reason(hold: Hold) -> str | None:
    # A node of 0.2.0 reports the freeze only in the grant.
    return freeze_of(hold.grant) if hold.grant else hold.frozen


def check_unfrozen(lease: LeaseState) -> None:
    """Raise unless the lease is held and can write."""
    lease.grant()
    if reason := _freeze_reason(lease.hold):
        raise Frozen(
            f"agents are frozen ({reason}), so the work under {lease.hold.id} must stop; call "
            "`wait_while_frozen()` to continue after `ringfence unfreeze`",
            problem={"lease": lease.hold.id, "reason": reason},
        )


async def replace_grant(lease: LeaseState, outdated: str, blocking: bool) -> None:
    """Renew the lease now, unless it has a newer grant already, and wait briefly for the result."""
    hold, deadline = lease.hold, now() + _MAX_RENEWAL_WAIT_S
    if hold.grant == outdated:
        hold.renew_at = now()
    while hold.grant == outdated and not hold.reason and now() < deadline:
        await replace(lease.run.session, blocking=blocking).io.sleep(_CHECK_S)


async def wait_while_frozen(lease: LeaseState, blocking: bool) -> bool:
    """Wait until the lease can write, or is lost. Return whether it was frozen."""
    hold = lease.hold
    if not (reason := _freeze_reason(hold)):
        return False

    log.warning("%s waits for `ringfence unfreeze`, because agents are frozen (%s)", hold.id, reason)
    while _freeze_reason(hold) and not hold.reason:
        # With a long TTL, the next renewal can be minutes away.
        hold.renew_at = min(hold.renew_at, now() + POLL_S)
        await replace(lease.run.session, blocking=blocking).io.sleep(POLL_S / 10)
    return True


async def wait_until_usable(lease: LeaseState, blocking: bool) -> None:
    """Wait until the lease can write. Raise if it is lost."""
    await wait_while_frozen(lease, blocking)
    lease.grant()


async def acquire_unfrozen(lease: LeaseState, wait_s: float) -> None:
    """Acquire a lease for the caller's own work, which no guard may see, and so must not start in a freeze.

    The lease is held meanwhile, so that callers keep their order.
    """
    await lease.acquire(wait_s)
    try:
        if await wait_while_frozen(lease, lease.blocking):
            lease.grant()
    except BaseException as error:
        if not isinstance(error, GeneratorExit):
            await lease.release()
        raise
