"""Runs one case of a row, and observes its result at the upstream."""

import re
from collections.abc import Callable
from subprocess import CompletedProcess
from typing import Protocol

from harness import Process

from .rows import NOT_PROTECTED, REJECTED, SAFE, Case, Phase, Row

# The name of the rival's run, which a rejection must report.
RIVAL = "rival-agent"


class Testbed(Protocol):
    """An upstream with an agent and a rival, set up for one case. Each keeps one run for all its commands."""

    def writes_sent(self) -> object:
        """Return a value that changes when a write of the contested object reaches the upstream."""

    def read_again(self, rejection: str) -> None:
        """As the agent, do the read that the rejection names. See `named_command`."""


def finish(process: Process, timeout_s: float = 120) -> CompletedProcess[str]:
    """Wait for a process, and return its result in the form of `subprocess.run`."""
    code = process.wait(timeout_s)
    return CompletedProcess([], code, process.stdout, process.stderr)


def succeeded(finished: CompletedProcess[str]) -> str:
    """Assert that a command succeeded, and return its standard output."""
    assert finished.returncode == 0, finished.stdout + finished.stderr
    return finished.stdout


def named_command(rejection: str, program: str) -> str:
    """Return the first command of `program` that a rejection has in backticks."""
    found = re.search(rf"`({re.escape(program)} [^`]+)`", rejection)
    assert found, f"the rejection names no {program} command: {rejection}"
    return found[1]


def check(row: Row, case: Case, testbed: Testbed, begin: Callable[[Phase], None] = lambda _: None) -> None:
    begin(Phase.PREPARE)
    row.prepare(testbed)
    if case.has_rival:
        begin(Phase.INTERFERE)
        row.interfere(testbed)
        assert row.survived(testbed), "the rival's change did not reach the upstream"
    sent = testbed.writes_sent()
    begin(Phase.WRITE)
    finished = row.write(testbed)
    output = finished.stdout + finished.stderr

    is_lost = case.has_rival and not row.survived(testbed)
    result = NOT_PROTECTED if is_lost else REJECTED if finished.returncode else SAFE
    assert result == row.expected(case), output
    if result != REJECTED:
        assert row.landed(testbed), output
        assert "ringfence: warning" not in output
    # If the direct command fails too, the tool or the server may refuse before the gateway does.
    elif row.direct != REJECTED or "stale_version" in output:
        assert "stale_version" in output
        causes = [RIVAL] if case == Case.RUN else ["outside ringfence", "repeat exactly these calls"]
        assert any(cause in output for cause in causes)
        assert testbed.writes_sent() == sent, "the rejected write was sent"
        begin(Phase.READ_AGAIN)
        testbed.read_again(output)
        begin(Phase.REDO)
        succeeded((row.redo or row.write)(testbed))
        assert row.landed(testbed)
