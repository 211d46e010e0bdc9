"""Finds out whether a lease's deadline is the end of its run, which a renewal's response does not say."""

import math

from .._common.time import now
from .._common.types import Json


class Limits:
    """Lower bounds on the ends that a lease's own terms set. Only the run can end it before all of them."""

    def __init__(self, request: Json, sent: float) -> None:
        """`sent` is the time of a request that found the lease held."""
        self._ttl_s = request.get("ttl_ms", math.inf) / 1000
        self._stall_s = request.get("stall_ms", math.inf) / 1000
        # A lease that was granted earlier would have expired.
        granted_at = sent - self._ttl_s
        self._held_until = granted_at + request.get("max_hold_ms", math.inf) / 1000
        self._progressed_at = self._renewed_at = granted_at
        self._progress: int | None = 0
        self.ends_with_run = False

    def note_renewal(self, expires_in_ms: int, sent: float, progress: int | None) -> None:
        if progress != self._progress:
            # A renewal whose response was lost may have reported it first.
            self._progress, self._progressed_at = progress, self._renewed_at
        self._renewed_at = sent

        own_end = min(sent + self._ttl_s, self._held_until, self._progressed_at + self._stall_s)
        self.ends_with_run = now() + expires_in_ms / 1000 < own_end
