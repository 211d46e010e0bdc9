"""Runs pytest in a release's tree, and returns the result of each test that was not skipped."""

import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

TIMEOUT_S = 840
CLEANUP_TIMEOUT_S = 30


@dataclass(frozen=True)
class Result:
    """`error` is `None` if the test passed."""

    test: str
    error: str | None


def run_pytest(tree: Path, arguments: Sequence[str], env: Mapping[str, str]) -> list[Result]:
    report = tree / "report.xml"
    options = ["-q", "--tb=short", "--override-ini=cache_dir=.pytest_cache"]
    options += [f"--junitxml={report}", f"--basetemp={tree}-tmp"]
    inherited = {
        k: v for k, v in os.environ.items() if not k.startswith(("RINGFENCE_", "PYTEST_", "PYTHONPATH"))
    }
    command = [sys.executable, "-m", "pytest", *options, *arguments]
    process = subprocess.Popen(command, cwd=tree, env={**inherited, **env}, stdin=subprocess.DEVNULL)
    try:
        status = process.wait(TIMEOUT_S)
    finally:
        _stop(process)
    assert status in (0, 1) and report.exists(), f"pytest exited with {status} before its end; see its output"

    results = []
    for case in ElementTree.parse(report).iter("testcase"):
        # pytest cuts a long message, and a traceback names its error last.
        failures = (child for child in case if child.tag in ("failure", "error"))
        if errors := [f"{each.attrib['message']}\n{each.text or ''}" for each in failures]:
            results += [Result(case.attrib["name"], error) for error in errors]
        elif case.find("skipped") is None:
            results.append(Result(case.attrib["name"], None))
    return results


def _stop(process: subprocess.Popen[bytes]) -> None:
    # After SIGINT, the release's harness stops the servers that it started.
    process.send_signal(signal.SIGINT)
    try:
        process.wait(CLEANUP_TIMEOUT_S)
    finally:
        process.kill()
