"""The resends of one request to a gateway, and the pauses between them."""

import time
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import anyio

from .._common.dual import block
from .._common.time import now
from .._lease.run import RunState
from .._transport.session import Call, route
from ..errors import Error
from .exchange import CODED
from .nesting import is_blocked_by_caller
from .verdict import is_waitable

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

    def needs_body(self, response: Any) -> bool:
        """Return whether to read this response before passing it to `prepare`."""
        return response.status_code in CODED or is_waitable(response)

    def prepare(self, response: Any) -> bool:
        """Wait until the request can be resent. Return `False` if the response is final."""
        if not self._may_wait(response):
            return self._pass_on()
        for delay_s in self._delays(response):
            time.sleep(delay_s)
            if self._has_changed(response):
                break
        return True

    async def async_prepare(self, response: Any) -> bool:
        if not self._may_wait(response):
            return self._pass_on()
        for delay_s in self._delays(response):
            await anyio.sleep(delay_s)
            if await anyio.to_thread.run_sync(self._has_changed, response, abandon_on_cancel=True):
                break
        return True

    def _may_wait(self, response: Any) -> bool:
        if not is_waitable(response) or is_blocked_by_caller(response):
            return False
        return self._count < MAX_RESENDS and now() < self._deadline

    def _pass_on(self) -> bool:
        """Leave a response to the exchange. If that resends the request, httpx counts it too."""
        self._count += 1
        return False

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
            return bool(
                block(self._session.send_once(Call("GET", path), node, POLL_S)).body["state"] != state
            )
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
