"""Polling for an observed state."""

import time
from collections.abc import Callable
from typing import TypeVar

import httpx

T = TypeVar("T")
POLL_INTERVAL_S = 0.1
# Most waits are short, so `wait_until` starts with this interval and backs off.
FIRST_INTERVAL_S = 0.015


def wait_until(description: str, probe: Callable[[], T | None], timeout_s: float = 60) -> T:
    """Return the first truthy result of `probe`. A connection error counts as falsy."""
    deadline = time.monotonic() + timeout_s
    interval_s = FIRST_INTERVAL_S
    last: object = None
    while time.monotonic() < deadline:
        try:
            if result := probe():
                return result
            last = result
        except httpx.TransportError as error:
            last = error
        time.sleep(interval_s)
        interval_s = min(1.5 * interval_s, POLL_INTERVAL_S)
    raise AssertionError(f"timed out after {timeout_s} s waiting until {description}; last result: {last!r}")


def holds_for(description: str, probe: Callable[[], object], duration_s: float) -> None:
    """Assert that `probe` stays truthy for the whole duration."""
    deadline = time.monotonic() + duration_s
    while time.monotonic() < deadline:
        assert probe(), f"no longer true: {description}"
        time.sleep(POLL_INTERVAL_S)
