"""A new user's home and working directory."""

import json
import os
import shlex
import ssl
import tomllib
from contextlib import ExitStack, closing
from functools import cache
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any, Self

from gateway.confine.account import Account
from gateway.presets.git_servers import ENV, OWNER, Gitea, HttpBackend
from gateway.real.support import on_free_port, program, wait_ready
from harness import Binaries, Process, reserve_node_ports
from harness.gateway import MockUpstream, Reply

SECRET = "canary-Fu7QxZp9kLm4Vw2RtFirstUse"


@cache
def _cluster_port(_project: Path) -> int:
    """Return the same reserved ports for each start of a project's cluster."""
    return reserve_node_ports(3)


class Project(Account):
    @classmethod
    def create(cls, root: Path, binaries: Binaries, cleanup: ExitStack) -> Self:
        home = root / "home"
        (home / "project").mkdir(parents=True)
        path = f"{binaries.ringfence.parent}:{Path(program('bwrap', 'bubblewrap')).parent}:{os.defpath}"
        return cls(os.getuid(), home, home / "project", {"PATH": path, **ENV}, root, cleanup)

    @property
    def config(self) -> Path:
        return self.directory / "gateway.toml"

    @property
    def upstreams(self) -> Any:
        return tomllib.loads(self.config.read_text("utf-8-sig"))["upstreams"]

    def secret_file(self, upstream: str) -> Path:
        return Path(self.upstreams[upstream]["auth"]["secret_file"])

    def files(self) -> dict[Path, bytes]:
        return {file: file.read_bytes() for file in self.home.rglob("*") if file.is_file()}

    def json(self, command: str) -> Any:
        return json.loads(self.run(f"ringfence {command} --output json"))

    def add(self, arguments: str, secret: str = SECRET, code: int = 0) -> CompletedProcess[str]:
        finished = self.attempt(f"printf %s {shlex.quote(secret)} | ringfence gateway add {arguments}")
        assert finished.returncode == code, finished.stderr
        assert "canary" not in finished.stdout + finished.stderr
        return finished

    def fail_to_add(self, arguments: str, secret: str = SECRET, code: int = 1) -> str:
        """Assert that `gateway add` fails and changes no file, and return its errors."""
        before = self.files()
        errors = self.add(arguments, secret, code).stderr
        assert self.files() == before
        return errors

    def add_repository(self, server: HttpBackend | Gitea, name: str = "app") -> None:
        """Make the directory a repository with one commit, and add its new remote to the gateway."""
        server.create(name)
        self.run(f"git init -qb main; git remote add origin {server.url}/{OWNER}/{name}.git")
        self.run("git commit -q --allow-empty -m first")
        self.add(f"git --username {OWNER}" if isinstance(server, HttpBackend) else "git", server.password)

    def up(self, options: str = "--nodes 1", directory: str = ".") -> Process:
        if self.config.exists():
            self.config.write_text(on_free_port(self.config.read_text()))
        port = _cluster_port(self.directory)
        process = self.start(f"cd {directory}; exec ringfence up --port {port} {options}")
        self.cleanup.callback(process.stop)
        wait_ready(process, lambda: "ready" in process.stdout)
        return process

    def api(self, tls: ssl.SSLContext | None = None) -> MockUpstream:
        """Start a server that accepts SECRET as a bearer token."""
        mock = self.cleanup.enter_context(closing(MockUpstream(tls)))
        mock.default = lambda request: Reply(
            200 if request.headers.get("authorization") == f"Bearer {SECRET}" else 401, {}
        )
        return mock
