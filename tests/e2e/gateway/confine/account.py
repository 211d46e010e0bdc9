"""A user with a home directory, who types commands into a shell."""

import os
import shlex
import uuid
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from subprocess import CompletedProcess

import pytest

from gateway.collisions.runner import finish, succeeded
from harness import Process

NOBODY = 65534
CURL = "curl -sSf --max-time 50"
DIRECT_CURL = f"{CURL} --noproxy '*'"
# Prints a line, and waits until the test creates the file `resume`.
PAUSE = "echo paused >&2; until [ -e resume ]; do sleep 0.02; done"

# By default, a test's case for root is marked `matrix`.
both_users = pytest.mark.parametrize("user", ["ordinary", "root"])


def plain(script: str, options: str = "") -> str:
    """Return a command line that runs a script under `exec`."""
    return f"ringfence exec {options} -- sh -ec {shlex.quote(script)}"


def confined(script: str, options: str = "") -> str:
    return plain(script, f"--confine {options}")


@dataclass(frozen=True)
class Account:
    """Runs scripts in `directory`. Their output stays in `logs`."""

    uid: int
    home: Path
    directory: Path
    env: Mapping[str, object]
    logs: Path
    cleanup: ExitStack

    @property
    def prefix(self) -> list[str]:
        switch = ["setpriv", f"--reuid={self.uid}", f"--regid={self.uid}", "--clear-groups"]
        variables = (f"{name}={value}" for name, value in {"HOME": self.home, **self.env}.items())
        clean = ["env", "--default-signal", "-i", "-C", str(self.directory), *variables]
        return clean if self.uid == os.getuid() else switch + clean

    def with_env(self, **variables: object) -> "Account":
        return replace(self, env={**self.env, **variables})

    def write(self, path: str | Path, text: str) -> None:
        self.run(f"mkdir -p $(dirname {path}); umask 077; printf %s {shlex.quote(text)} >{path}")

    def start(self, script: str) -> Process:
        process = Process([*self.prefix, "sh", "-ec", script], self.logs / uuid.uuid4().hex)
        self.cleanup.callback(process.kill)
        return process

    def attempt(self, script: str) -> CompletedProcess[str]:
        return finish(self.start(script), 60)

    def run(self, script: str) -> str:
        return succeeded(self.attempt(script)).strip()

    def blocked(self, probe: str, options: str = "") -> str:
        """Assert that a confined command starts and that its probe fails. Return the errors."""
        finished = self.attempt(
            confined(f"if sh -ec {shlex.quote(probe)}; then echo not blocked; exit 1; fi", options)
        )
        succeeded(finished)
        return finished.stderr

    def only_unconfined(self, probe: str, options: str = "") -> str:
        """Assert that a probe is blocked, and that each of its alternatives succeeds under plain `exec`."""
        errors = self.blocked(probe, options)
        self.run(plain(probe.replace(" || ", " && ")))
        return errors

    def refused(self, options: str = "--confine", before: str = "", code: int = 2) -> str:
        """Assert that `exec` runs nothing, and return its errors."""
        finished = self.attempt(f"{before} {plain('echo started', options)}")
        assert (finished.returncode, finished.stdout) == (code, ""), finished.stderr
        return finished.stderr
