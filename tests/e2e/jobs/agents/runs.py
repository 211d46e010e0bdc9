"""Runs a framework's workers on one order, and serves as their model."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack, closing
from itertools import count, takewhile
from uuid import uuid4

from harness import REPOSITORY
from harness.gateway import DROP, MockUpstream, Received, Reply
from harness.process import environment

from .model import Json
from .shop import Order, Shop

Model = Callable[[list[Json], list[str]], list[Json]]


class Workers(ExitStack):
    """Starts a process per attempt. In Python, each is a fork of one that has imported the framework."""

    def __init__(self, shop: Shop, framework: str) -> None:
        super().__init__()
        self.framework, self._shop, self._attempts = framework, shop, count(1)
        self.model: Model = lambda calls, results: []
        self._server = self.enter_context(closing(MockUpstream()))
        self._server.default = self._reply

        command = [sys.executable, "-m", "jobs.agents.workers", framework]
        env, pipe = environment(shop.env), subprocess.PIPE
        self._parent = self.enter_context(
            subprocess.Popen(
                command, stdin=pipe, stdout=pipe, text=True, env=env, cwd=REPOSITORY / "tests/e2e"
            )
        )

    def _reply(self, request: Received) -> Reply:
        calls = self.model(request.json()["calls"], request.json()["results"])
        # Only LangGraph and the AI SDK accept one ID for all calls.
        is_repeated = self.framework.startswith(("langgraph", "ai"))
        return Reply(200, [{"id": "same" if is_repeated else uuid4().hex} | call for call in calls])

    def kill(self) -> Reply:
        os.kill(self._pid, signal.SIGKILL)
        return DROP

    def attempt(self, order: Order, **options: bool | str) -> str:
        """Return `finished`, `paused`, `killed` or an error. `workers.common.Task` lists the options."""
        assert self._parent.stdin and self._parent.stdout
        task = {
            "assignment": order.assignment,
            "attempt": next(self._attempts),
            "url": order.url,
            "model": self._server.url,
            "store": str(self._shop.directory / order.name),
        }
        print(json.dumps(task | options), file=self._parent.stdin, flush=True)
        self._pid = int(self._parent.stdout.readline())
        return "".join(takewhile(str.strip, self._parent.stdout)).strip() or "killed"
