"""The time limits of one request."""

import time

# A timer that fires later than this shows that the event loop was blocked.
LATE_S = 0.25


class Deadline:
    """Limits each silence, which detects a hung node, and the whole request, which ends a trickle."""

    def __init__(self, silence_s: float, total_s: float) -> None:
        self.silence_s = silence_s
        self._at = time.monotonic() + total_s

    def next_wait_s(self) -> float:
        """Return the limit for the next wait, or raise `TimeoutError` if no time is left."""
        left_s = self._at - time.monotonic()
        if left_s <= 0:
            raise TimeoutError("timed out")
        return min(left_s, self.silence_s)

    def extend(self, by_s: float) -> None:
        self._at += by_s
