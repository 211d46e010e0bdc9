"""Installs an application, and serves its site with or without the guard's lines."""

import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from psycopg.conninfo import conninfo_to_dict

from harness import REPOSITORY, Process, reserve_port, wait_until

MARK = "  # +\n"


class Site:
    def __init__(self, name: str, environments: str = "target/applications", start_s: int = 300) -> None:
        self.source = Path(__file__).parent / f"{name}_site"
        self._environment = REPOSITORY / environments / name
        self._start_s = start_s
        self.python = self._environment / "bin/python"

    def install(self) -> None:
        requirements, installed = self.source / "requirements.txt", self._environment / "requirements.txt"
        wanted = requirements.read_text() + (REPOSITORY / "sdk/python/pyproject.toml").read_text()
        if installed.exists() and installed.read_text() == wanted:
            return
        subprocess.run(
            [sys.executable, "-m", "venv", "--clear", "--without-pip", self._environment], check=True
        )
        pip = [sys.executable, "-m", "pip", "--python", str(self.python), "--disable-pip-version-check"]
        packages = ["-r", str(requirements), "-e", str(REPOSITORY / "sdk/python")]
        subprocess.run([*pip, "install", "--quiet", "--no-compile", *packages], check=True)
        installed.write_text(wanted)

    def added_lines(self) -> int:
        return sum(file.read_text().count(MARK) for file in self.source.rglob("*.py"))

    def prepare(self, directory: Path, dsn: str, more: dict[str, str], guarded: bool) -> list[str]:
        """Copy the site, and return the variables with which to run it."""
        shutil.copytree(self.source, directory)
        for file in () if guarded else directory.rglob("*.py"):
            plain = "".join(line for line in file.read_text().splitlines(True) if not line.endswith(MARK))
            assert "ringfence" not in plain, f"{file.name} has guard code that is not counted"
            file.write_text(plain)

        (home := directory / "home").mkdir()
        database = conninfo_to_dict(dsn)
        env = {"PGHOST": database["host"], "PGUSER": database["user"], "PGDATABASE": database["dbname"]}
        env |= {"HOME": str(home), "PATH": os.defpath, "AWS_EC2_METADATA_DISABLED": "true"}
        return [f"{name}={value}" for name, value in (env | more).items()]

    @contextmanager
    def serve(
        self, directory: Path, dsn: str, cluster: dict[str, str], guarded: bool = True
    ) -> Iterator[str]:
        """Yield the site's URL. `cluster` has the variables that connect the guard."""
        port = reserve_port()
        variables = self.prepare(directory, dsn, cluster | {"PORT": str(port)}, guarded)
        server = Process(
            ["env", "-i", *variables, self.python, "serve.py"], directory / "server", cwd=directory
        )

        def listens() -> bool:
            assert server.running, server.stderr
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        try:
            wait_until("the site listens", listens, self._start_s)
            yield f"http://127.0.0.1:{port}"
        finally:
            server.kill()
            print(server.stderr)
