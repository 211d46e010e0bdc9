"""A pod network: one namespace per pod, joined by a bridge in another. It has no route to the host."""

import ctypes
import itertools
import os
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import TypeVar

from harness import Process, wait_until

T = TypeVar("T")
CLONE_NEWNET = 0x40000000


def call_in(file: str, function: Callable[[], T]) -> T:
    """Run a function on a thread in the network namespace of this file."""

    def enter_and_call() -> T:
        with open(file) as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), CLONE_NEWNET) == 0
        return function()

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(enter_and_call).result()


class Namespace:
    """A network namespace that lasts until `stack` closes."""

    def __init__(self, address: str, directory: Path, stack: ExitStack) -> None:
        self.address = address
        holder = Process(["unshare", "--net", "sleep", "infinity"], directory / "namespaces")
        stack.callback(holder.kill)
        self.pid, self.file = holder.pid, f"/proc/{holder.pid}/ns/net"
        self.enter = ["nsenter", f"--net={self.file}"]
        wait_until("the namespace exists", lambda: os.readlink(self.file) != os.readlink("/proc/self/ns/net"))
        self.ip("link set lo up")

    def ip(self, *commands: str) -> None:
        subprocess.run([*self.enter, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)

    def call(self, function: Callable[[], T]) -> T:
        """Run a function on a thread in this namespace."""
        return call_in(self.file, function)


class Network:
    """`bridge` reaches every pod."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self._directory, self._stack, self._numbers = directory, stack, itertools.count(2)
        self.bridge = Namespace("192.0.2.1", directory, stack)
        self.bridge.ip("link add name pods type bridge", "addr add 192.0.2.1/24 dev pods", "link set pods up")

    def attach(self) -> Namespace:
        """Create a namespace with a new address."""
        number = next(self._numbers)
        pod = Namespace(f"192.0.2.{number}", self._directory, self._stack)
        self.bridge.ip(
            f"link add name pod{number} type veth peer name eth0 netns {pod.pid}",
            f"link set pod{number} master pods up",
        )
        pod.ip(f"addr add {pod.address}/24 dev eth0", "link set eth0 up")
        return pod
