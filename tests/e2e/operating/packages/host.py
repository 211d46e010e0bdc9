"""Throwaway hosts: namespaces in which a test can install packages without changing this machine."""

import os
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from harness import REPOSITORY
from harness.process import environment

IS_ROOT = os.geteuid() == 0
needs_root = pytest.mark.skipif(not IS_ROOT, reason="needs root, for namespaces and accounts")

HIDE_SOURCES = f"mount -t tmpfs tmpfs {shlex.quote(str(REPOSITORY))}"
LOOPBACK = "ip link set lo up"


@dataclass(frozen=True)
class Host:
    """Runs commands in `directory`, through a prefix that selects the namespaces and the user."""

    directory: Path
    prefix: tuple[str, ...] = ()

    def command(self, *args: object) -> list[str]:
        return [*self.prefix, "env", "-C", str(self.directory), "no_proxy=*", *map(str, args)]

    def attempt(self, *args: object, timeout_s: float = 300) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            self.command(*args),
            env=environment(),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=timeout_s,
        )

    def succeeds(self, *args: object) -> bool:
        return self.attempt(*args).returncode == 0

    def run(self, *args: object, timeout_s: float = 300) -> str:
        """Assert that a command succeeds, and return its output."""
        result = self.attempt(*args, timeout_s=timeout_s)
        assert result.returncode == 0, f"{args} failed:\n{result.stdout}{result.stderr}"
        return result.stdout

    def shell(self, script: str) -> str:
        return self.run("bash", "-euo", "pipefail", "-c", script)

    def as_user(self, user: str, group: str) -> "Host":
        setpriv = ("setpriv", "--reuid", user, "--regid", group, "--clear-groups", "--no-new-privs")
        return replace(self, prefix=(*self.prefix, *setpriv, "env", "HOME=/nonexistent"))

    def unprivileged(self) -> "Host":
        return self.as_user("nobody", "nogroup") if IS_ROOT else self

    @contextmanager
    def isolated(self, *setup: str, network: bool = False, processes: bool = False) -> Iterator["Host"]:
        """Create a mount namespace, and optionally others. With `processes`, leaving it kills them all."""
        unshare = ["unshare", "--mount", "--propagation", "private"]
        unshare += ["--net"] * network + ["--pid", "--fork", "--mount-proc"] * processes
        # The shell stays, to reap orphans, until its input is closed.
        script = "\n".join([*setup, "echo ready", "cat"]) + "; exit"
        command = self.command(*unshare, "bash", "-euc", script)
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as holder:
            assert holder.stdout and holder.stdout.readline() == "ready\n", f"failed: {script}"
            enter = ["nsenter", "--target", str(holder.pid), "--mount", "--net"]
            enter += [f"--pid=/proc/{holder.pid}/ns/pid_for_children"] * processes
            yield replace(self, prefix=tuple(enter))


def disposable_system(extra: Path | None = None) -> str:
    """Return commands that discard writes to the system's directories, and add the files below `extra`."""
    lines = ["mount -t tmpfs -o mode=755 tmpfs /run"]
    for name in ("etc", "usr", "var"):
        lower = f"/{name}:{extra / name}" if extra and (extra / name).is_dir() else f"/{name}"
        options = f"lowerdir={lower},upperdir=/run/{name}/upper,workdir=/run/{name}/work"
        lines += [
            f"mkdir -p /run/{name}/upper /run/{name}/work",
            f"mount -t overlay -o {shlex.quote(options)} overlay /{name}",
        ]
    return "\n".join(lines)
