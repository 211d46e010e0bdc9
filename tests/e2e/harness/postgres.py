"""A temporary PostgreSQL server on a Unix socket."""

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
import uuid
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from .process import Process
from .wait import wait_until

INITDB = ("initdb", "--auth=trust", "--username=postgres", "--no-sync", "--encoding=UTF8", "--locale=C")


def _bin_dir() -> Path:
    if chosen := os.environ.get("POSTGRES_BIN_DIR"):
        return Path(chosen)
    # Debian keeps the server programs out of PATH.
    initdb = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None) or shutil.which("initdb")
    assert initdb, "PostgreSQL is not installed; install the `postgresql` package"
    return Path(initdb).resolve().parent


class Postgres:
    """A running server. `bin_dir` contains its programs, and `directory` its socket, log and `data_dir`.

    `create_with` is the command that creates the data directory, whose path is appended to it.
    Changes to `command` apply at the next start.
    """

    def __init__(
        self, fsync: bool = False, wal_level: str = "replica", create_with: Sequence[str] = INITDB
    ) -> None:
        self.bin_dir = _bin_dir()
        self.directory = Path(tempfile.mkdtemp(prefix="ringfence-pg-"))
        self.data_dir = self.directory / "data"
        self._options: dict[str, Any] = {"cwd": self.directory}
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root.
            user = pwd.getpwnam("nobody")
            os.chown(self.directory, user.pw_uid, user.pw_gid)
            self._options.update(user=user.pw_uid, group=user.pw_gid, extra_groups=[])
        settings = [f"--fsync={fsync}", f"--wal_level={wal_level}", "-h", "", "-k", str(self.directory)]
        self.command = [str(self.bin_dir / "postgres"), "-D", "data", *settings]

        self.run(*create_with, "data")
        try:
            self.start()
        except BaseException:
            self.close()
            raise

    def run(self, program: str, *args: str, input: bytes = b"") -> bytes:
        """Run a program from `bin_dir` or PATH as the server's user, and return its output."""
        command = [shutil.which(program, path=self.bin_dir) or program, *args]
        return bytes(subprocess.check_output(command, input=input, **self._options))

    def start(self) -> None:
        server = self._server = Process(self.command, self.directory / "server", **self._options)
        wait_until("PostgreSQL is ready", lambda: "ready to accept" in server.stderr or not server.running)
        assert server.running, server.stderr

    def shut_down(self) -> None:
        self._server.stop(signal.SIGINT)

    def crash(self) -> None:
        self._server.stop(signal.SIGQUIT)

    def restart(self) -> None:
        self.shut_down()
        self.start()

    def close(self) -> None:
        # A shutdown would write a checkpoint, and wait for replicas.
        self.crash()
        shutil.rmtree(self.directory)

    @property
    def log(self) -> str:
        """The log of all starts."""
        return (self.directory / "server.log").read_text()

    def create_database(self) -> str:
        """Create an empty database and return its DSN."""
        server, name = f"host={self.directory} user=postgres", f"test_{uuid.uuid4().hex}"
        self.sql(f"{server} dbname=postgres", f"CREATE DATABASE {name}")
        return f"{server} dbname={name}"

    def sql(self, dsn: str, script: str) -> str:
        """Run a script with psql and return its rows, one per line."""
        command = [str(self.bin_dir / "psql"), "-XqAt", "-v", "ON_ERROR_STOP=1", dsn]
        return subprocess.check_output(command, input=script, text=True).strip()
