"""The Python SDK selects the macOS clock. It is simulated, so its effect is not tested."""

import sys
import time

from ringfence._common import time as _time


def test_the_lease_clock_is_the_one_that_counts_sleep(monkeypatch):
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr(time, "clock_gettime", lambda clock: clock)
    assert _time.now() == time.CLOCK_MONOTONIC_RAW
