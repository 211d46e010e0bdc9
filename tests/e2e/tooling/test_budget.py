"""A time budget leaves out only `matrix` cases, and shards leave out none."""

import os
import re
import shutil
import subprocess
import sys
import time
from collections import Counter
from dataclasses import dataclass

import pytest

from harness import REPOSITORY
from harness.budget import MIN_CASES, format_ranges, parse_ranges

MODULE = """
import pytest

def test_always(): pass

@pytest.mark.matrix
@pytest.mark.parametrize("number", range({cases}))
def test_further(number): pass

@pytest.mark.matrix
@pytest.mark.long
def test_long(): pass
"""
# Logs each case that starts. The `matrix` case at a given position moves a deadline, fails or hangs.
CONFTEST = """
import os, time, pytest

started = []

@pytest.fixture(autouse=True)
def step(request):
    with open("started", "a") as log:
        print(request.node.nodeid, file=log)
    if request.node.get_closest_marker("matrix"):
        started.append(request.node)
    yield
    assert not (os.environ.get("HANG") == str(len(started))), "the case was interrupted"

def pytest_runtest_call(item):
    position = str(len(started))
    if os.environ.get("STOP") == position:
        item.config.option.stop_at = time.time()
    if os.environ.get("HANG") == str(len(started) + 1):
        item.config.option.cancel_at = time.time() + 2
    assert os.environ.get("FAIL") != position
    if os.environ.get("HANG") == position:
        time.sleep(600)
"""
NAMES, CASES = "abcde", 20
ALWAYS = {f"tests/e2e/{name}/test_{name}.py::test_always" for name in NAMES}
LATER = str(time.time() + 10**6)


@dataclass
class Run:
    status: int
    output: str
    started: list[str]

    @property
    def further(self) -> list[int]:
        """The number of `matrix` cases that have started in each module."""
        return list(Counter(case.partition("::")[0] for case in self.started if case not in ALWAYS).values())


@pytest.fixture
def run(tmp_path):
    shutil.copy(REPOSITORY / "pyproject.toml", tmp_path)
    for name in NAMES:
        (tmp_path / "tests/e2e" / name).mkdir(parents=True)
        (tmp_path / f"tests/e2e/{name}/test_{name}.py").write_text(MODULE.format(cases=CASES))
    (tmp_path / "conftest.py").write_text(CONFTEST)
    commit = "git init -q; git -c user.name=a -c user.email=a@example.test commit -qm empty --allow-empty"
    base = {"PATH": os.environ["PATH"], "PYTHONPATH": str(REPOSITORY / "tests/e2e")}
    subprocess.run(["sh", "-ec", commit], cwd=tmp_path, env=base, check=True)

    def run(*options, **env):
        (log := tmp_path / "started").write_text("")
        command = [sys.executable, "-m", "pytest", "-q", "-m", "not long", *options]
        result = subprocess.run(
            command, cwd=tmp_path, env=base | env, capture_output=True, text=True, timeout=300
        )
        return Run(result.returncode, result.stdout + result.stderr, log.read_text().splitlines())

    return run


def test_with_enough_time_every_case_runs_and_the_matrix_cases_come_last(run):
    result = run("--order", "HEAD", "--stop-at", LATER, "--cancel-at", LATER)
    assert result.status == 0, result.output
    assert set(result.started[: len(ALWAYS)]) == ALWAYS
    assert result.further == [CASES] * len(NAMES)
    assert "ran 105 cases, and left out 0" in result.output


def test_no_module_starts_late_and_the_printed_command_repeats_the_others(run):
    result = run("--order", "HEAD", "--stop-at", LATER, STOP="45")
    assert (result.status, result.further) == (0, [CASES] * 3), result.output
    assert "ran 65 cases, and left out 40" in result.output

    [options] = re.findall(r"run scripts/test --all e2e (.*)", result.output)
    assert run(*options.split()).started == result.started


def test_the_first_cases_run_in_workers_however_late_it_is(run):
    workers = ["-p", "xdist.plugin", "-n", "2", "--dist", "loadscope"]
    result = run("--order", "HEAD", "--stop-at", "0", "--cancel-at", "0", *workers)
    assert (result.status, sum(result.further)) == (0, MIN_CASES), result.output
    assert set(result.started) >= ALWAYS
    assert "ran 35 cases, and left out 70" in result.output
    assert "--order HEAD --modules 1-2\n" in result.output


def test_a_running_case_is_canceled_without_failing(run):
    result = run("--order", "HEAD", "--cancel-at", LATER, HANG="45")
    assert (result.status, result.further) == (0, [CASES, CASES, 5]), result.output
    assert "ran 49 cases, and left out 56" in result.output


@pytest.mark.parametrize(
    ("position", "cancel_at"),
    [(0, "0"), (MIN_CASES, "0"), (45, LATER)],
    ids=["always", "required", "in time"],
)
def test_any_other_failure_counts(run, position, cancel_at):
    result = run("--order", "HEAD", "--stop-at", cancel_at, "--cancel-at", cancel_at, FAIL=str(position))
    assert result.status == pytest.ExitCode.TESTS_FAILED, result.output


def test_the_shards_run_each_case_once(run):
    first, second = (run("--shard", f"{number}/2").started for number in (1, 2))
    assert first and second
    assert len(first + second) == len({*first, *second}) == len(NAMES) * (1 + CASES)


@pytest.mark.parametrize(
    ("options", "remedy"),
    [
        ("--shard 0/2", "as in 2/6"),
        ("--stop-at 0", "add --order"),
        ("--order HEAD --modules 1-", "as in 1-4,7"),
    ],
)
def test_a_wrong_option_runs_nothing(run, options, remedy):
    result = run(*options.split())
    assert (result.status, result.started) == (pytest.ExitCode.USAGE_ERROR, [])
    assert remedy in result.output


def test_ranges_name_exactly_their_numbers():
    assert format_ranges({7, 1, 2, 3, 9, 10}) == "1-3,7,9-10"
    assert [number for each in parse_ranges("1-3,7,9-10") for number in each] == [1, 2, 3, 7, 9, 10]
