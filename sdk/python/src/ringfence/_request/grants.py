"""Resends a write whose grant a guard finds outdated, as after a change of policy, a failover or a freeze.

Nothing was written, and the lease's next renewal would bring a valid grant. But with a long TTL, that can be
minutes away. During a freeze, the write waits for such a grant.
"""

from collections.abc import AsyncGenerator, Generator
from contextlib import aclosing, closing
from typing import Any

from .._common.dual import block
from .._common.io import has_running_loop
from .._lease.freeze import has_freeze_between, replace_grant, wait_while_frozen
from .._lease.lease import LeaseState
from .backoff import pause
from .bodies import is_repeatable
from .responses import field_of

GRANT = "Ringfence-Grant"
# A renewal that is already in progress can bring another outdated grant.
_MAX_RENEWALS = 3
# httpx counts resends as redirects, of which it allows 20.
_MAX_RESENDS = 15
_MAX_DELAY_S = 10


def may_need_renewal(request: Any, response: Any) -> bool:
    """Return whether `renew_grant` needs the body of a response."""
    if GRANT not in request.headers or response.request.method != request.method:
        return False
    return response.status_code == 503 and "problem+json" in response.headers.get("Content-Type", "")


def grant_delay_s(response: Any) -> float:
    """Return how long a guard will still reject new grants, as it does after a restart of its database."""
    delay_ms = field_of(response, "retry_after_ms") if field_of(response, "field") == "grant" else None
    return min(max(delay_ms / 1000, 0), _MAX_DELAY_S) if isinstance(delay_ms, int) else 0


async def renew_grant(lease: LeaseState, request: Any, response: Any, blocking: bool = True) -> bool:
    """Return whether the guard has asked for a newer grant, and the request can be resent with one."""
    if (field_of(response, "error"), field_of(response, "field")) != ("busy", "grant"):
        return False

    hold, rejected = lease.hold, request.headers[GRANT]
    outdated = rejected
    if (delay_s := grant_delay_s(response)) and is_repeatable(request):
        await pause(lease, delay_s, blocking)
        outdated = hold.grant
    await replace_grant(lease, outdated, blocking)
    await wait_while_frozen(lease, blocking)
    request.headers[GRANT] = hold.grant
    return hold.grant != rejected and not hold.reason and is_repeatable(request)


class GrantRenewals:
    """The renewals that one write has asked for."""

    def __init__(self) -> None:
        self._renewals = self._resends = 0

    def may_renew(self, request: Any, response: Any) -> bool:
        """Return whether to read the response, and pass it to `renew`."""
        is_within_limits = self._renewals < _MAX_RENEWALS and self._resends < _MAX_RESENDS
        return is_within_limits and may_need_renewal(request, response)

    async def renew(self, lease: LeaseState, request: Any, response: Any, blocking: bool = True) -> bool:
        """Return whether the request has a newer grant, and can be resent."""
        rejected = request.headers[GRANT]
        if not await renew_grant(lease, request, response, blocking):
            return False

        self._resends += 1
        # Each new freeze outdates the grant again, which does not show that renewals are of no use.
        self._renewals = 0 if has_freeze_between(rejected, request.headers[GRANT]) else self._renewals + 1
        return True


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
            renewals = GrantRenewals()
            while renewals.may_renew(request, response):
                response.read()
                if not block(renewals.renew(lease, request, response)):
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
            renewals = GrantRenewals()
            while renewals.may_renew(request, response):
                await response.aread()
                if not await renewals.renew(lease, request, response, blocking=not has_running_loop()):
                    break
                response = yield request
