"""A PostgreSQL database that can crash, be restored from a dump, and fail over to a streaming replica."""

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Any

import psycopg

from harness import Process, wait_until

NAME = "notes"


def query(dsn: str, sql: str, *values: object) -> list[Any]:
    """Run SQL on a new connection, and return its first column."""
    with psycopg.connect(dsn, autocommit=True) as connection:
        cursor = connection.execute(sql, values or None)
        return [row[0] for row in cursor] if cursor.description else []


def _owner() -> dict[str, Any]:
    if os.geteuid() != 0:
        return {}
    user = pwd.getpwnam("nobody")  # PostgreSQL refuses to run as root.
    return {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}


class Server:
    """A server whose socket is in its data directory."""

    def __init__(self, bin_dir: Path, directory: Path) -> None:
        self.directory = directory
        self.dsn = f"host={directory} user=postgres dbname={NAME}"
        self._command = [bin_dir / "postgres", "-D", directory, "-k", directory, "-h", "", "--fsync=off"]
        self._frozen: list[int] = []
        self.start()

    def start(self) -> None:
        process = self._process = Process(self._command, self.directory, cwd=self.directory, **_owner())
        wait_until("PostgreSQL is ready", lambda: "ready to accept" in process.stderr or not process.running)
        assert process.running, process.stderr

    def crash(self) -> None:
        self._signal_frozen(signal.SIGCONT)
        self._frozen = []
        self._process.stop(signal.SIGQUIT)

    def shut_down(self) -> None:
        self._process.stop(signal.SIGINT)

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

    def __init__(self, bin_dir: Path) -> None:
        self._bin_dir = bin_dir
        self._directory = Path(tempfile.mkdtemp(prefix="ringfence-pg-"))
        if owner := _owner():
            os.chown(self._directory, owner["user"], owner["group"])
        self._servers: list[Server] = []
        self.dsn = f"host={self._directory}/primary user=postgres dbname={NAME}"

    def start(self) -> None:
        flags = ["--auth=trust", "--username=postgres", "--encoding=UTF8", "--locale=C", "--wal-segsize=1"]
        self.switch_to(self._add_server("initdb", *flags))
        query(f"{self.dsn} dbname=postgres", f"CREATE DATABASE {NAME}")

    def start_copy(self, stopped: Path) -> None:
        """Start with the files of a server that has shut down."""
        directory = self._directory / str(len(self._servers))
        subprocess.run(["cp", "-a", stopped, directory], check=True)
        self._servers.append(Server(self._bin_dir, directory))
        self.switch_to(self._servers[-1])

    def close(self) -> None:
        for server in self._servers:
            server.crash()
        shutil.rmtree(self._directory)

    @property
    def log(self) -> str:
        """The logs of all servers, which no restore or failover loses."""
        return "".join(file.read_text() for file in self._directory.glob("*.log"))

    def dump(self, *flags: str) -> bytes:
        return self._run("pg_dump", "--format=custom", *flags, self.dsn)

    def restore(self, dump: bytes) -> None:
        server = f"{self.dsn} dbname=postgres"
        query(server, f"DROP DATABASE {NAME} (FORCE)")
        self._run("pg_restore", "--create", "--exit-on-error", "--dbname", server, input=dump)

    def lagging_replica(self) -> Server:
        """Start a replica that streams everything up to now, and then loses its connection."""
        replica = self._add_server("pg_basebackup", "--checkpoint=fast", "-R", "-d", self.primary.dsn)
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

    def _add_server(self, program: str, *flags: str) -> Server:
        directory = self._directory / str(len(self._servers))
        self._run(program, *flags, "--no-sync", "-D", str(directory))
        # A base backup copies the primary's lock on its socket.
        (directory / ".s.PGSQL.5432.lock").unlink(missing_ok=True)
        self._servers.append(Server(self._bin_dir, directory))
        return self._servers[-1]

    def _run(self, program: str, *args: str, input: bytes = b"") -> bytes:
        command = [str(self._bin_dir / program), *args]
        return bytes(subprocess.check_output(command, input=input, cwd=self._directory, **_owner()))
