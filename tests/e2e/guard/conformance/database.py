"""A PostgreSQL database that can crash, be restored from a dump, and fail over to a streaming replica."""

import os
import shutil
import signal
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Any

import psycopg

from harness import Postgres, wait_until
from harness.postgres import INITDB

NAME = "notes"


def query(dsn: str, sql: str, *values: object) -> list[Any]:
    """Run SQL on a new connection, and return its first column."""
    with psycopg.connect(dsn, autocommit=True) as connection:
        cursor = connection.execute(sql, values or None)
        return [row[0] for row in cursor] if cursor.description else []


class Server(Postgres):
    """A primary or a replica of the database."""

    def __init__(self, *create_with: str) -> None:
        self._frozen: list[int] = []
        super().__init__(create_with=create_with)
        self.dsn = f"host={self.directory} user=postgres dbname={NAME}"

    def crash(self) -> None:
        self._signal_frozen(signal.SIGCONT)
        self._frozen = []
        super().crash()

    def freeze_sessions(self) -> None:
        """Leave the current connections open, but silent."""
        others = "SELECT pid FROM pg_stat_activity WHERE datname = %s AND pid <> pg_backend_pid()"
        self._frozen = query(self.dsn, others, NAME)
        assert self._frozen, "the server has no sessions"
        self._signal_frozen(signal.SIGSTOP)

    def _signal_frozen(self, number: int) -> None:
        for pid in self._frozen:
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def promote(self) -> None:
        assert query(self.dsn, "SELECT pg_promote()") == [True]


class Database:
    """`dsn` leads to the current primary, like the host name of a managed database."""

    primary: Server

    def __init__(self) -> None:
        self._directory = Path(tempfile.mkdtemp(prefix="ringfence-pg-"))
        # The servers' user runs pg_dump and pg_restore.
        self._directory.chmod(0o755)
        self._servers: list[Server] = []
        self.dsn = f"host={self._directory}/primary user=postgres dbname={NAME}"

    def start(self) -> None:
        # Small WAL segments make copies cheap.
        self.switch_to(self._add_server(*INITDB, "--wal-segsize=1"))
        query(f"{self.dsn} dbname=postgres", f"CREATE DATABASE {NAME}")

    def start_copy(self, stopped: Path) -> None:
        """Start with the files of a server that has shut down."""
        self.switch_to(self._add_server("cp", "-a", str(stopped)))

    def close(self) -> None:
        for server in self._servers:
            server.close()
        shutil.rmtree(self._directory)

    @property
    def log(self) -> str:
        """The logs of all servers, which no restore or failover loses."""
        return "".join(server.log for server in self._servers)

    def dump(self, *flags: str) -> bytes:
        return self.primary.run("pg_dump", "--format=custom", *flags, self.dsn)

    def restore(self, dump: bytes) -> None:
        server = f"{self.dsn} dbname=postgres"
        query(server, f"DROP DATABASE {NAME} (FORCE)")
        self.primary.run("pg_restore", "--create", "--exit-on-error", "--dbname", server, input=dump)

    def lagging_replica(self) -> Server:
        """Start a replica that streams everything up to now, and then loses its connection."""
        flags = ["--checkpoint=fast", "--no-sync", "-R", "-d", self.primary.dsn]
        replica = self._add_server("pg_basebackup", *flags, "-D")
        receivers = "SELECT status FROM pg_stat_wal_receiver"
        wait_until("the replica streams", lambda: query(replica.dsn, receivers) == ["streaming"])
        [position] = query(self.dsn, "SELECT pg_current_wal_flush_lsn()")
        replayed = "SELECT pg_last_wal_replay_lsn() >= %s"
        wait_until("the replica has caught up", lambda: query(replica.dsn, replayed, position)[0])
        query(replica.dsn, "ALTER SYSTEM SET primary_conninfo = ''")
        query(replica.dsn, "SELECT pg_reload_conf()")
        wait_until("the replica is disconnected", lambda: not query(replica.dsn, receivers))
        return replica

    def fail_over(self, replica: Server) -> None:
        self.primary.crash()
        self.switch_to(replica)
        replica.promote()

    def switch_to(self, server: Server) -> None:
        """Send new connections to `server`."""
        link = self._directory / "next"
        link.symlink_to(server.directory)
        link.replace(self._directory / "primary")
        self.primary = server

    def _add_server(self, *create_with: str) -> Server:
        self._servers.append(Server(*create_with))
        return self._servers[-1]
