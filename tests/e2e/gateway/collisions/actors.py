"""Shells that reach one upstream, either directly or as a run under `exec`."""

import itertools
import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from subprocess import CompletedProcess

import pytest

from approvals.rules.tenant import Run, Tenant
from harness import Process
from harness.gateway import Gateway

from ..real.support import TOOLS
from .rows import Case
from .runner import RIVAL, finish, succeeded


@dataclass(frozen=True)
class Actor:
    """Runs shell commands in `home`. `token` is the credential of its run, if it has one."""

    home: Path
    start: Callable[[str], Process]
    token: str | None = None

    def attempt(self, script: str) -> CompletedProcess[str]:
        return finish(self.start(script))

    def run(self, script: str) -> str:
        return succeeded(self.attempt(script)).strip()


class Actors:
    """The base of a testbed. The gateway, the agent and the rival start when they are first used."""

    # The upstream's table in the gateway's configuration, and the content of the file `secret`.
    upstream: str
    secret: str
    # The files of each new home, the variables of all commands, and further ones for direct commands.
    files: Mapping[str, str]
    env: Mapping[str, str]
    direct_env: Mapping[str, str]

    def __init__(self, request: pytest.FixtureRequest, case: Case) -> None:
        self.case, self.unseen_changes = case, "reject"
        self._fixture, self._numbers = request.getfixturevalue, itertools.count(1)
        self.tenant: Tenant = self._fixture("tenant")
        self.directory: Path = self._fixture("tmp_path")

    @cached_property
    def gateway(self) -> Gateway:
        make: Callable[..., Gateway] = self._fixture("make_gateway")
        return make(f'{self.upstream}\nunseen_changes = "{self.unseen_changes}"\n', {"secret": self.secret})

    @cached_property
    def agent(self) -> Actor:
        return self.direct() if self.case.is_direct else self.new_run("agent")

    @cached_property
    def rival(self) -> Actor:
        return self.new_run(RIVAL) if self.case == Case.RUN else self.direct()

    def restart_agent(self) -> None:
        """Give the agent a new run, in the same home."""
        if not self.case.is_direct:
            self.agent = self.new_run("agent", self.agent.home)

    def direct(self) -> Actor:
        home, spawn = self._new_home(), self._fixture("spawn")
        env = {"HOME": home, "PATH": f"{TOOLS}/bin:{os.environ['PATH']}", **self.env, **self.direct_env}
        clean = ["env", "-i", "-C", home, *(f"{name}={value}" for name, value in env.items())]
        return Actor(home, lambda script: spawn(*clean, "sh", "-ec", script))

    def new_run(self, name: str, home: Path | None = None) -> Actor:
        home, launch, gateway = home or self._new_home(), self._fixture("launch"), self.gateway
        token = Run(self.tenant, name=name).api.token
        options = {"home": home, "token": token, "env": self.env}
        return Actor(home, lambda script: launch(gateway, ["sh", "-ec", script], **options), token)

    def _new_home(self) -> Path:
        home = self.directory / f"home-{next(self._numbers)}"
        for name, text in self.files.items():
            (home / name).parent.mkdir(parents=True, exist_ok=True)
            (home / name).write_text(text)
        return home


def free_discards(upstream: str) -> dict[str, object]:
    """Return the rule that leaves a forced push to the check for lost updates, instead of an approver."""
    return {"scope": f"{upstream}/**", "when": ["discard"], "approval": "none"}


def agent_runs(script: str) -> Callable[[Actors], str]:
    return lambda testbed: testbed.agent.run(script)


def agent_attempts(script: str) -> Callable[[Actors], CompletedProcess[str]]:
    return lambda testbed: testbed.agent.attempt(script)


def assert_stale(finished: CompletedProcess[str], *parts: str) -> str:
    """Assert that the gateway rejected a command as stale, and return the command's errors."""
    assert finished.returncode != 0, f"the command succeeded: {finished.stdout}{finished.stderr}"
    for part in ("stale_version", *parts):
        assert part in finished.stderr, f"{part!r} is missing from: {finished.stderr}"
    return finished.stderr
