"""A user with the set-up of `gateway add --global`."""

import json
import os
import signal
import uuid
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Self

from gateway.presets.git_servers import OWNER, HttpBackend
from harness import Binaries, wait_until

from .project import Project

GIT = "ringfence exec -- git"
BACKGROUND_OPTIONS = {"--background", "--until-end-of-input"}


def has_exited(pid: int) -> bool:
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return True
    return "State:\tZ" in status and "Threads:\t1\n" in status


def kill(pids: list[int], awaited: list[int]) -> None:
    """Kill `pids`, and wait for the last thread of each awaited process, which frees its ports and locks."""
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    for pid in awaited:
        wait_until(f"process {pid} has exited", partial(has_exited, pid), 60)


class User(Project):
    @classmethod
    def create(cls, root: Path, binaries: Binaries, cleanup: ExitStack) -> Self:
        user = super().create(root, binaries, cleanup)
        cleanup.callback(user.kill_background)
        return user

    @property
    def config(self) -> Path:
        return self.home / ".config/ringfence/gateway.toml"

    @property
    def data(self) -> Path:
        return self.home / ".local/state/ringfence/cluster"

    @property
    def urls(self) -> list[str]:
        """The URLs of the node and the gateway."""
        nodes = json.loads((self.data / "cluster.json").read_text())["nodes"]
        return [nodes[0]["api"], (self.data / "gateway.url").read_text().strip()]

    def background(self, *commands: str) -> list[int]:
        """Return the processes of `up` and `serve` that run in this home without a terminal."""
        found = []
        for file in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                words = (file / "cmdline").read_text(errors="replace").split("\0")
                is_own = BACKGROUND_OPTIONS & set(words) and (file / "cwd").readlink().is_relative_to(
                    self.home
                )
                if is_own and words[1] in (commands or ("up", "serve")):
                    found.append(int(file.name))
        return sorted(found)

    def kill_background(self, *commands: str) -> None:
        """Kill the processes of these commands, or all, and wait until no other is left either."""
        kill(self.background(*commands), awaited=self.background())

    def new_repository(self, server: HttpBackend, directory: str = ".") -> None:
        """Create a repository with one commit, and an empty origin for it."""
        name = f"app-{uuid.uuid4().hex[:8]}"
        server.create(name)
        self.run(f"""
            git init -qb main {directory}; cd {directory}; git commit -q --allow-empty -m first
            git remote add origin {server.url}/{OWNER}/{name}.git""")

    def add_host(self, server: HttpBackend, directory: str = ".") -> None:
        self.new_repository(server, directory)
        add = f"ringfence gateway add git --global --username {OWNER}"
        self.run(f"cd {directory}; echo {server.password} | {add}")

    def assert_protected(self, directory: str = ".") -> None:
        """Assert that a push to `main` passes, and that a forced one does not."""
        self.run(f"cd {directory}; git commit --allow-empty -m next; {GIT} push origin HEAD:main")
        rejected = self.attempt(f"cd {directory}; {GIT} push --force origin HEAD~:main")
        assert rejected.returncode != 0 and "forbidden" in rejected.stderr, rejected.stderr
