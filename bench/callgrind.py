"""A PostgreSQL server whose backends count their instructions."""

import re

import psycopg

from harness import Postgres

# Callgrind writes its count, and starts a new one, before each call of this rarely used function.
MARKER = "pg_conf_load_time"


class CountedPostgres(Postgres):
    def __init__(self) -> None:
        super().__init__()
        self._totals: dict[int, int] = {}

    def start_counting(self) -> None:
        """Restart under valgrind, which is too slow for installing a schema."""
        valgrind = [
            "valgrind",
            "--tool=callgrind",
            f"--dump-before={MARKER}",
            "--callgrind-out-file=count.%p",
        ]
        # Under valgrind, every write would count as slow enough to yield to people.
        self.command = [*valgrind, *self.command, "--autovacuum=off", "--deadlock_timeout=1min"]
        self.restart()

    def instructions(self, database: psycopg.Connection) -> int:
        """Return the instructions of a connection's backend so far, without those of this call."""
        pid = database.info.backend_pid
        for _ in range(2):
            database.execute(f"SELECT {MARKER}()")
        files = sorted(self.directory.glob(f"count.{pid}.*"), key=lambda file: int(file.suffix[1:]))
        work, marker = (int(re.findall(r"(?m)^summary: (\d+)", file.read_text())[0]) for file in files)
        for file in files:
            file.unlink()
        self._totals[pid] = self._totals.get(pid, 0) + work - marker
        return self._totals[pid]
