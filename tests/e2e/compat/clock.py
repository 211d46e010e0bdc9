"""The date of the fixtures."""

import time
from datetime import UTC, datetime
from pathlib import Path

from harness import REPOSITORY

# A restore rejects a backup from the future. With a date in the past, every fixture token has also expired
# from the start, so no test can begin to fail as time passes.
WRITTEN_AT_S = int(datetime(2024, 1, 1, tzinfo=UTC).timestamp())
# After the last fixture was written, but before its sessions, stored responses and resend periods expire.
SOON_AFTER_S = WRITTEN_AT_S + 1800


def backdated(unix_s: int) -> dict[str, str]:
    """Return the environment of a process whose wall clock shows this time now."""
    directories = (Path("/usr/lib"), REPOSITORY / "target/tools/debian/usr/lib")
    libraries = [
        file for directory in directories for file in directory.glob("*/faketime/libfaketimeMT.so.1")
    ]
    assert libraries, "libfaketime is missing; run `scripts/setup faketime`"
    offset_s = int(unix_s - time.time())
    return {"LD_PRELOAD": str(libraries[0]), "FAKETIME": f"{offset_s:+}", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
