"""Wrong wall clocks for single processes. The machine's clock never changes."""

import time
from datetime import datetime
from pathlib import Path

from compat.clock import backdated
from harness import Cluster, wait_until

from .files import replace

DAY_S = 86_400
MONTH_S = 30 * DAY_S


def shifted(offset_s: int) -> dict[str, str]:
    """Return the environment of a process whose clock is ahead by this much."""
    return backdated(0) | {"FAKETIME": f"{offset_s:+}"}


def offset_of(timestamp: str) -> float:
    """Return how many seconds an RFC 3339 time lies in the future."""
    return datetime.fromisoformat(timestamp).timestamp() - time.time()


class Clock:
    """The clock of the processes that have `env`. It can be stepped while they run."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self.env = backdated(0) | {"FAKETIME_TIMESTAMP_FILE": str(file), "FAKETIME_NO_CACHE": "1"}
        del self.env["FAKETIME"]
        self.step(0)

    def step(self, offset_s: int) -> None:
        replace(self._file, f"{offset_s:+}\n")

    def step_leader(self, cluster: Cluster, offset_s: int) -> None:
        """Step the clock, and wait until the cluster has stored a lease with the new time."""
        self.step(offset_s)

        def is_stored() -> bool:
            lease = cluster.run().acquire("clock/step", "shared")
            return abs(offset_of(lease["granted_at"]) - offset_s) < DAY_S

        wait_until("a lease has the new time", is_stored, 20)
