"""Durations and the clock of all deadlines."""

import math
import sys
import time
from datetime import timedelta

from ..errors import InvalidRequest

Duration = float | timedelta
MAX_WAIT_S = 30 * 86_400


def now() -> float:
    """Return monotonic seconds that, unlike `time.monotonic`, include system suspend."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    elif sys.platform == "darwin":
        # This is `mach_continuous_time`. Unlike CLOCK_MONOTONIC, it is not derived from the wall clock.
        return time.clock_gettime(time.CLOCK_MONOTONIC_RAW)
    else:
        return time.monotonic()


def seconds(name: str, duration: Duration) -> float:
    value = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value < math.inf:
        raise InvalidRequest(f"{name} must be non-negative seconds or a timedelta, not {duration!r}")
    return value


def wait_seconds(wait: Duration) -> float:
    """Convert a time to wait in the queue, which can be infinite."""
    return math.inf if wait == math.inf else seconds("wait", wait)


def millis(**durations: Duration | None) -> dict[str, int]:
    """Convert the durations that are set to the API's `NAME_ms` fields."""
    return {f"{k}_ms": round(seconds(k, v) * 1000) for k, v in durations.items() if v is not None}
