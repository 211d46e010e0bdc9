"""The Python SDK selects the macOS calls. They are simulated, so their effect is not tested."""

import errno
import fcntl
import os
import sys
import time

import pytest
from ringfence import Error, IntentStore
from ringfence._common import time as _time

F_FULLFSYNC = 51


@pytest.fixture
def macos(monkeypatch):
    """Return a function that simulates macOS with a result for F_FULLFSYNC, and returns the list of syncs."""

    def simulate(error=None):
        calls = []

        def full_sync(_, command):
            assert command == F_FULLFSYNC
            if error:
                raise OSError(error, os.strerror(error))
            calls.append("F_FULLFSYNC")

        monkeypatch.setattr(sys, "platform", "darwin")
        monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
        monkeypatch.setattr(fcntl, "fcntl", full_sync)
        monkeypatch.setattr(os, "fsync", lambda _: calls.append("fsync"))
        return calls

    return simulate


@pytest.mark.parametrize(("error", "call"), [(None, "F_FULLFSYNC"), (errno.ENOTSUP, "fsync")])
def test_the_store_syncs_the_file_and_its_directory(macos, tmp_path, error, call):
    calls = macos(error)
    IntentStore(tmp_path).key("order-1")
    assert calls == [call, call]


def test_a_failed_sync_is_not_hidden_by_the_fallback(macos, tmp_path):
    macos(errno.EIO)
    with pytest.raises(Error, match="failed to write"):
        IntentStore(tmp_path).key("order-1")


def test_the_lease_clock_is_the_one_that_counts_sleep(macos, monkeypatch):
    macos()
    monkeypatch.setattr(time, "clock_gettime", lambda clock: clock)
    assert _time.now() == time.CLOCK_MONOTONIC_RAW
