"""An agent and a rival that run commands, each either directly or under `exec`."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import pytest

from approvals.rules.tenant import Run
from harness.gateway import Gateway

from ..presets.github_stripe_support import Start, direct_starter
from .rows import Case
from .runner import RIVAL


@dataclass
class Parties:
    """The clients of one upstream. The gateway starts when the first of them needs it."""

    request: pytest.FixtureRequest
    config: str
    files: Mapping[str, str]
    direct_env: Mapping[str, object]
    fenced_env: Mapping[str, object] = field(default_factory=dict)

    @cached_property
    def gateway(self) -> Gateway:
        make_gateway: Callable[..., Gateway] = self.request.getfixturevalue("make_gateway")
        return make_gateway(self.config, self.files)

    def home(self, name: str) -> Path:
        return Path(self.request.getfixturevalue("tmp_path"), name)

    def direct(self, name: str) -> Start:
        return direct_starter(self.home(name), self.direct_env, self.request.getfixturevalue("cleanup"))

    def fenced(self, name: str, **fields: Any) -> Start:
        """Create a run with these fields, which all the commands share."""
        token = Run(self.request.getfixturevalue("tenant"), name=name, **fields).api.token
        self.home(name).mkdir()
        launch = self.request.getfixturevalue("launch")
        return partial(launch, self.gateway, home=self.home(name), token=token, env=self.fenced_env)

    def pair(self, case: Case) -> tuple[Start, Start]:
        """Return the agent and the rival."""
        agent = self.direct("agent") if case.is_direct else self.fenced("agent")
        return agent, self.fenced(RIVAL) if case == Case.RUN else self.direct(RIVAL)
