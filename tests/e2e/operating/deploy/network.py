"""A workstation and some hosts, each in its own network and mount namespaces.

The network has no route out and no DNS. Names come from a private hosts file, and each machine sees only its
own home directory. The namespaces have no names, so they end with their processes.
"""

import itertools
import os
import shlex
import shutil
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TypeVar

from harness import Binaries, Process, wait_until
from operating.helm.network import call_in

T = TypeVar("T")
WORKSTATION = "workstation"
HOSTS = ["a.example", "b.example", "c.example"]
MACHINE = """
    mount --bind hosts /etc/hosts
    mount --bind nsswitch.conf /etc/nsswitch.conf
    mount --bind "home/$0" home
    cd home
    ip link set lo up
    echo ready
    exec sleep infinity
"""


def unavailable() -> str | None:
    """Return why this machine cannot make the network, if it cannot."""
    if os.geteuid() != 0:
        return "network namespaces need root"
    if missing := [tool for tool in ("ip", "nsenter", "unshare") if not shutil.which(tool)]:
        return f"needs iproute2 and util-linux; missing: {', '.join(missing)}"
    probe = subprocess.run(["unshare", "--net", "--mount", "true"], capture_output=True, text=True)
    return f"cannot create namespaces: {probe.stderr.strip()}" if probe.returncode else None


class Network:
    """`setup` is a script that each host first runs in its namespaces."""

    def __init__(
        self, directory: Path, binaries: Binaries, hosts: Sequence[str] = HOSTS, setup: str = ""
    ) -> None:
        self.addresses = {name: f"192.0.2.{number}" for number, name in enumerate([WORKSTATION, *hosts], 1)}
        self._hosts, self._setup = hosts, setup
        self.directory = directory
        self._processes: list[Process] = []
        self._numbers = itertools.count(1)
        path = [Path(__file__).with_name("bin"), binaries.ringfence.parent, os.environ["PATH"]]
        self._env = {"PATH": os.pathsep.join(map(str, path)), "TEST_NETWORK": str(directory), "no_proxy": "*"}

    def start(self) -> "Network":
        for name in self.addresses:
            self.home(name).mkdir(parents=True)
        entries = "".join(f"{address} {name}\n" for name, address in self.addresses.items())
        (self.directory / "hosts").write_text(f"127.0.0.1 localhost\n{entries}")
        (self.directory / "nsswitch.conf").write_text("hosts: files\n")
        pids = {name: self._start_machine(name) for name in self.addresses}
        links = "".join(
            f"ip link add name port{number} master eth0 up type veth peer name eth0 netns {pids[name]}\n"
            for number, name in enumerate(self._hosts)
        )
        self.run(WORKSTATION, f"ip link add name eth0 type bridge\n{links}")
        for name, address in self.addresses.items():
            self.run(name, f"ip address add {address}/24 dev eth0; ip link set eth0 up")
        return self

    def _start_machine(self, name: str) -> int:
        script = MACHINE if name == WORKSTATION else self._setup + MACHINE
        machine = self._spawn(name, "unshare", "--net", "--mount", "sh", "-ec", script, name)
        wait_until(f"{name} starts", lambda: machine.stdout or not machine.running)
        assert machine.running, machine.stderr
        (self.directory / f"{name}.pid").write_text(str(machine.pid))
        self.set_login(name, "")
        return machine.pid

    def _spawn(self, name: str, *command: object) -> Process:
        output = self.directory / f"{next(self._numbers)}-{name}"
        self._processes.append(Process(command, output, self._env, cwd=self.directory))
        return self._processes[-1]

    def home(self, name: str) -> Path:
        """Return a machine's home directory as the test sees it."""
        return self.directory / "home" / name

    def spawn(self, name: str, script: str) -> Process:
        """Start a shell script in a machine's home directory."""
        pid = (self.directory / f"{name}.pid").read_text()
        enter = ["nsenter", "--target", pid, "--net", "--mount", "--wd"]
        return self._spawn(name, *enter, "bash", "-euo", "pipefail", "-c", script)

    def run(self, name: str, script: str) -> str:
        """Run a shell script, assert that it succeeds and return its output."""
        shell = self.spawn(name, script)
        assert shell.wait(120) == 0, f"{script}\n{shell.stdout}{shell.stderr}"
        return shell.stdout

    def set_login(self, name: str, prefix: str) -> None:
        """Set the command through which `ssh` starts its shell on a host."""
        (self.directory / f"{name}.login").write_text(prefix)

    def ssh(self, name: str, script: str) -> str:
        """Like `run`, but as the operator who logs in."""
        return self.run(WORKSTATION, shlex.join(["ssh", name, f"set -eu\n{script}"]))

    def call(self, function: Callable[[], T]) -> T:
        """Run a function in the workstation's network namespace."""
        pid = (self.directory / f"{WORKSTATION}.pid").read_text()
        return call_in(f"/proc/{pid}/ns/net", function)

    def close(self) -> None:
        for process in reversed(self._processes):
            process.kill()
