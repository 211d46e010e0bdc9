"""A temporary PostgreSQL server on a Unix socket."""

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
import uuid
from functools import partial
from pathlib import Path
from typing import Any

from .process import Process
from .wait import wait_until


def _bin_dir() -> Path:
    if chosen := os.environ.get("POSTGRES_BIN_DIR"):
        return Path(chosen)
    # Debian keeps the server programs out of PATH.
    initdb = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None) or shutil.which("initdb")
    assert initdb, "PostgreSQL is not installed; install the `postgresql` package"
    return Path(initdb).resolve().parent


class Postgres:
    """A running server. `bin_dir` contains its client programs."""

    def __init__(self, fsync: bool = False, wal_level: str = "replica") -> None:
        self.bin_dir = _bin_dir()
        self._directory = Path(tempfile.mkdtemp(prefix="ringfence-pg-"))
        options: dict[str, Any] = {"cwd": self._directory}
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root.
            user = pwd.getpwnam("nobody")
            os.chown(self._directory, user.pw_uid, user.pw_gid)
            options.update(user=user.pw_uid, group=user.pw_gid, extra_groups=[])
        flags = ["--auth=trust", "--username=postgres", "--no-sync", "--encoding=UTF8", "--locale=C"]
        subprocess.run(
            [self.bin_dir / "initdb", *flags, "data"], check=True, stdout=subprocess.DEVNULL, **options
        )
        command = [
            self.bin_dir / "postgres",
            "-D",
            "data",
            f"--fsync={fsync}",
            f"--wal_level={wal_level}",
            "-h",
            "",
            "-k",
            self._directory,
        ]
        self._launch = partial(Process, command, self._directory / "server", **options)
        self._start()

    def _start(self) -> None:
        self._server = self._launch()
        try:
            wait_until("PostgreSQL is ready", lambda: "ready to accept connections" in self._server.stderr)
        except BaseException:
            self.close()
            raise

    def create_database(self) -> str:
        """Create an empty database and return its DSN."""
        server, name = f"host={self._directory} user=postgres", f"test_{uuid.uuid4().hex}"
        self.sql(f"{server} dbname=postgres", f"CREATE DATABASE {name}")
        return f"{server} dbname={name}"

    def sql(self, dsn: str, script: str) -> str:
        """Run a script with psql and return its rows, one per line."""
        command = [str(self.bin_dir / "psql"), "-XqAt", "-v", "ON_ERROR_STOP=1", dsn]
        return subprocess.check_output(command, input=script, text=True).strip()

    def restart(self) -> None:
        self._server.stop(signal.SIGINT)
        self._start()

    def close(self) -> None:
        self._server.stop(signal.SIGINT)
        shutil.rmtree(self._directory)
