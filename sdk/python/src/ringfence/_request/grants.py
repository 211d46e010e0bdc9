"""Resends a write whose grant a guard finds outdated, as after a change of policy, a failover or a freeze.

Nothing was written, and the lease's next renewal would bring a valid grant. But with a long TTL, that can be
minutes away. During a freeze, the write waits for such a grant.
"""

from collections.abc import AsyncGenerator, Generator
from contextlib import aclosing, closing
from typing import Any

from .._common.dual import block
from .._common.io import has_running_loop
from .._lease.freeze import freeze_of, replace_grant, wait_while_frozen
from .._lease.lease import LeaseState
from .bodies import is_repeatable
from .responses import field_of

GRANT = "Ringfence-Grant"
# A renewal that is already in progress can bring another outdated grant.
MAX_RENEWALS = 3


def may_need_renewal(request: Any, response: Any) -> bool:
    """Return whether `renew_grant` needs the body of a response."""
    if GRANT not in request.headers or response.request.method != request.method:
        return False
    is_candidate = response.status_code == 503 or (response.status_code == 409 and _is_frozen(request))
    return is_candidate and "problem+json" in response.headers.get("Content-Type", "")


def _is_frozen(request: Any) -> bool:
    return bool(freeze_of(request.headers[GRANT]))


async def renew_grant(lease: LeaseState, request: Any, response: Any, blocking: bool = True) -> bool:
    """Return whether the guard has asked for a newer grant, and the request can be resent with one."""
    error = field_of(response, "error")
    # To a guard of 0.1.9, the grant of a frozen lease has expired.
    is_expired_by_freeze = error == "grant_expired" and _is_frozen(request)
    if not (is_expired_by_freeze or (error, field_of(response, "field")) == ("busy", "grant")):
        return False

    hold, rejected = lease.hold, request.headers[GRANT]
    await replace_grant(lease, rejected, blocking)
    await wait_while_frozen(lease, blocking)
    request.headers[GRANT] = hold.grant
    return hold.grant != rejected and not hold.reason and is_repeatable(request)


def with_renewals(flow: Generator[Any, Any, None], lease: LeaseState) -> Generator[Any, Any, None]:
    response = None
    with closing(flow):
        block(wait_while_frozen(lease, blocking=True))
        while True:
            try:
                request = flow.send(response)
            except StopIteration:
                return

            response = yield request
            for _ in range(MAX_RENEWALS):
                if not may_need_renewal(request, response):
                    break
                response.read()
                if not block(renew_grant(lease, request, response)):
                    break
                response = yield request


async def async_with_renewals(flow: AsyncGenerator[Any, Any], lease: LeaseState) -> AsyncGenerator[Any, Any]:
    response = None
    async with aclosing(flow):
        await wait_while_frozen(lease, blocking=not has_running_loop())
        while True:
            try:
                request = await flow.asend(response)
            except StopAsyncIteration:
                return

            response = yield request
            for _ in range(MAX_RENEWALS):
                if not may_need_renewal(request, response):
                    break
                await response.aread()
                if not await renew_grant(lease, request, response, blocking=not has_running_loop()):
                    break
                response = yield request
