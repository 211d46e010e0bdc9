"""Lets a program in the test's process use any SDK, through a long-lived driver in `drivers/`.

A driver reads one JSON command on each line, and writes `{"ok": RESULT}` or `{"error": CLASS, ...}`:

- `send` makes a request, and `try` begins a pass of TypeScript's loop, or without `rereads` ends it.
- `lease`, `take`, `step` and `retry_on_conflict` write `{"running": true}` whenever the SDK calls their
  function. The next commands run inside it, until `return` or `raise`. With `is_latest`, the latter raises
  the error that the driver has last reported.
"""

import json
import select
import subprocess
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import httpx

from harness.process import environment

Json = dict[str, Any]
TIMEOUT_S = 60


class Failure(Exception):
    """An error that a correct program can get during faults. Without a `reply`, the program has raised it."""

    def __init__(self, message: str, reply: Json | None = None) -> None:
        super().__init__(message)
        self.reply = reply or {}


def response_of(members: Json) -> httpx.Response:
    return httpx.Response(members["status"], headers=members["headers"], text=members["body"])


class Driver:
    def __init__(self, command: Sequence[str | Path], env: Mapping[str, str], log_file: Path) -> None:
        pipe = subprocess.PIPE
        with log_file.open("ab") as log:
            self._process = subprocess.Popen(
                command, stdin=pipe, stdout=pipe, stderr=log, env=environment(env), text=True
            )
        self._log_file = log_file

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def is_running(self) -> bool:
        return self._process.poll() is None

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()

    def call(self, do: str, function: Callable[[], Any] = lambda: None, **members: Any) -> Any:
        reply = self._exchange(do=do, **members)
        fatal: Exception | None = None
        while reply.get("running"):
            try:
                # The SDK does not know that the test has failed, and may call the function again.
                ending = (
                    {"do": "raise", "is_latest": False} if fatal else {"do": "return", "value": function()}
                )
            except Failure as failure:
                ending = {"do": "raise", "is_latest": bool(failure.reply)}
            except Exception as error:
                if not self.is_running:
                    raise
                fatal = error
                continue
            reply = self._exchange(**ending)

        if fatal:
            raise fatal
        if "error" in reply:
            raise Failure(f"{reply['error']}: {reply['message']}", reply)
        return reply["ok"]

    def _exchange(self, **command: Any) -> Any:
        assert self._process.stdout
        print(json.dumps(command), file=self._process.stdin, flush=True)
        if not select.select([self._process.stdout], [], [], TIMEOUT_S)[0]:
            self._process.kill()
            self._process.wait()
        line = self._process.stdout.readline()
        assert line, f"the driver has exited or hung at {command}: {self._log_file.read_text()[-2000:]}"
        return json.loads(line)
