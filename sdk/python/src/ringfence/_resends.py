"""The pauses between the resends of one request to a gateway."""

import time
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import anyio

from ._dual import block
from ._run import RunState
from ._session import Call, route
from ._time import now
from .errors import Error

# The gateway's own errors that a later resend under the same key can clear.
WAITABLE = (
    "approval_pending",
    "approval_required",
    "operation_in_progress",
    "write_set_conflict",
    "no_leader",
    "overloaded",
)
MIN_PAUSE_S = 0.5
POLL_S = 1.0
# httpx counts resends and probes as redirects, of which it allows 20.
MAX_RESENDS = 15
PAUSE_GROWTH = 1.5


class Resends:
    """Spreads a limited number of resends over the wait.

    If the error names an operation, a pause ends as soon as the cluster reports another state for it.
    """

    def __init__(self, run: RunState, wait_s: float) -> None:
        self._session = replace(run.session, blocking=True)
        self._deadline = now() + wait_s
        self._count = 0

    def follow(self, response: Any) -> bool:
        """Return whether a resend follows this response."""
        is_waitable = response.headers.get("Ringfence-Error") in WAITABLE
        return is_waitable and self._count < MAX_RESENDS and now() < self._deadline

    def pause(self, response: Any) -> None:
        for delay_s in self._delays(response):
            time.sleep(delay_s)
            if self._has_changed(response):
                return

    async def async_pause(self, response: Any) -> None:
        for delay_s in self._delays(response):
            await anyio.sleep(delay_s)
            if await anyio.to_thread.run_sync(self._has_changed, response, abandon_on_cancel=True):
                return

    def _delays(self, response: Any) -> Iterator[float]:
        left_s, asked = self._deadline - now(), response.headers.get("Retry-After", "")
        # The first term of the geometric series whose remaining terms fill the wait.
        pause_s = left_s * (PAUSE_GROWTH - 1) / (PAUSE_GROWTH ** (MAX_RESENDS - self._count) - 1)
        if not _operation_of(response):
            # Nothing will end this pause early, so even a long wait starts with short ones.
            pause_s = min(pause_s, MIN_PAUSE_S * 4**self._count)
        self._count += 1
        until = now() + min(max(pause_s, int(asked) if asked.isdecimal() else 0, MIN_PAUSE_S), left_s)
        while (delay_s := until - now()) > 0:
            yield min(delay_s, POLL_S)

    def _has_changed(self, response: Any) -> bool:
        if not (operation := _operation_of(response)):
            return False
        (path, state), node = operation, self._session.nodes.preferred
        try:
            return bool(block(self._session.attempt(Call("GET", path), node, POLL_S)).body["state"] != state)
        except Error as error:
            if error.status is None:
                self._session.nodes.avoid(node)
            return False


def _operation_of(response: Any) -> tuple[str, str] | None:
    """Return the path and the state of the operation that an error names."""
    try:
        problem = response.json()
        return route("/v1/operations/{}", problem["operation"]), problem["state"]
    except (ValueError, LookupError, TypeError):
        return None
