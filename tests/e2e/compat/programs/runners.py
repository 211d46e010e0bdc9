"""Runs pytest or node:test in a release's tree, and returns the result of each test that was not skipped."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

# The check of a release runs four suites at once. On two slow cores, a large one can take most of an hour.
TIMEOUT_S = 7200
CLEANUP_TIMEOUT_S = 30


@dataclass(frozen=True)
class Result:
    """`error` is `None` if the test passed."""

    test: str
    error: str | None


def run_pytest(tree: Path, arguments: Sequence[str | Path], bin_dir: Path) -> list[Result]:
    report = tree / "report.xml"
    options = ["-q", "--tb=short", "--durations=3", "--override-ini=cache_dir=.pytest_cache"]
    options += [f"--junitxml={report}", f"--basetemp={tree}-tmp"]
    _run([sys.executable, "-m", "pytest", *options, *arguments], tree, bin_dir, report)
    results = []
    for case in ElementTree.parse(report).iter("testcase"):
        test = f"{case.attrib['classname'].removeprefix('tests.e2e.')}.{case.attrib['name']}"
        if errors := [child.attrib["message"] for child in case if child.tag in ("failure", "error")]:
            results += [Result(test, error) for error in errors]
        elif case.find("skipped") is None:
            results.append(Result(test, None))
    return results


def run_node(tree: Path, file: Path, bin_dir: Path) -> list[Result]:
    report = tree / "report.json"
    reporter = Path(__file__).with_name("reporter.mjs").as_uri()
    options = ["--test-reporter=spec", "--test-reporter-destination=stdout"]
    options += [f"--test-reporter={reporter}", f"--test-reporter-destination={report}"]
    status = _run(["node", *options, file], tree / "sdk/typescript", bin_dir, report)
    results = [Result(**result) for result in json.loads(report.read_text())]
    assert status == 0 or any(result.error for result in results), f"{file.name} failed outside its tests"
    return results


def _run(command: Sequence[str | Path], cwd: Path, bin_dir: Path, report: Path) -> int:
    """Return the exit status, which is 1 if a test failed. pytest captures the output."""
    report.unlink(missing_ok=True)
    env = {k: v for k, v in os.environ.items() if not k.startswith(("RINGFENCE_", "PYTEST_", "PYTHONPATH"))}
    env["RINGFENCE_BIN_DIR"] = str(bin_dir)
    process = subprocess.Popen(command, cwd=cwd, env=env, stdin=subprocess.DEVNULL)
    try:
        status = process.wait(TIMEOUT_S)
    finally:
        _stop(process)
    assert status in (0, 1) and report.exists() and report.stat().st_size, (
        f"the test runner exited with {status} and did not complete its tests; see its output"
    )
    return status


def _stop(process: subprocess.Popen[bytes]) -> None:
    # After SIGINT, the release's harness stops the servers that it started.
    process.send_signal(signal.SIGINT)
    try:
        process.wait(CLEANUP_TIMEOUT_S)
    finally:
        process.kill()
