"""Crashes the shop's database, and lets people carry on afterwards."""

import os
import signal
from contextlib import suppress

import psycopg

from harness import wait_until


def _connect(dsn: str) -> psycopg.Connection:
    def try_to_connect() -> psycopg.Connection | None:
        with suppress(psycopg.OperationalError):
            return psycopg.connect(dsn, autocommit=True)
        return None

    return wait_until("PostgreSQL accepts connections", try_to_connect)


def crash(dsn: str) -> None:
    """Kill a backend. PostgreSQL then ends all sessions and recovers, which begins a new epoch."""
    with _connect(dsn) as db:
        os.kill(db.info.backend_pid, signal.SIGKILL)
        with suppress(psycopg.OperationalError):
            db.execute("SELECT")


class Session:
    """A person's connection. A statement that meets a crash is not repeated."""

    def __init__(self, dsn: str) -> None:
        self._dsn, self._db = dsn, _connect(dsn)

    def change(self, statement: str, product: int) -> None:
        try:
            self._db.execute(statement.encode(), [product])
        except psycopg.OperationalError:
            if not self._db.broken:
                raise
            self._db = _connect(self._dsn)

    def close(self) -> None:
        self._db.close()
