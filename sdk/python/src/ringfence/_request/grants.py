"""Resends a write whose grant a guard finds outdated, as after a change of policy or a failover.

Nothing was written, and the lease's next renewal would bring a valid grant. But with a long TTL, that can be
minutes away.
"""

from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import aclosing, closing
from dataclasses import replace
from typing import Any

from .._common.dual import block
from .._common.io import has_running_loop
from .._common.time import now
from .._lease.lease import LeaseState
from .bodies import is_repeatable
from .responses import field_of

GRANT = "Ringfence-Grant"
# A renewal that is already in progress can bring another outdated grant.
MAX_RENEWALS = 3
_MAX_WAIT_S = 5
_POLL_S = 0.02


def may_need_renewal(request: Any, response: Any) -> bool:
    """Return whether `renew_grant` needs the body of a response."""
    is_problem = response.status_code == 503 and "problem+json" in response.headers.get("Content-Type", "")
    return is_problem and GRANT in request.headers and response.request.method == request.method


async def renew_grant(lease: LeaseState, request: Any, response: Any, blocking: bool = True) -> bool:
    """Return whether the guard has asked for a newer grant, and the request can be resent with one."""
    if (field_of(response, "error"), field_of(response, "field")) != ("busy", "grant"):
        return False

    hold, rejected, deadline = lease.hold, request.headers[GRANT], now() + _MAX_WAIT_S
    if hold.grant == rejected:
        hold.renew_at = now()
    while hold.grant == rejected and not hold.reason and now() < deadline:
        await replace(lease.run.session, blocking=blocking).io.sleep(_POLL_S)

    request.headers[GRANT] = hold.grant
    return hold.grant != rejected and not hold.reason and is_repeatable(request)


def with_renewals(
    flow: Generator[Any, Any, None], lease: Callable[[], LeaseState]
) -> Generator[Any, Any, None]:
    response = None
    with closing(flow):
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
                if not block(renew_grant(lease(), request, response)):
                    break
                response = yield request


async def async_with_renewals(
    flow: AsyncGenerator[Any, Any], lease: Callable[[], LeaseState]
) -> AsyncGenerator[Any, Any]:
    response = None
    async with aclosing(flow):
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
                if not await renew_grant(lease(), request, response, blocking=not has_running_loop()):
                    break
                response = yield request
