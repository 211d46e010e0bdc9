"""The write-ahead logs of a fixture are deleted when it ends, and no earlier."""

import shutil
import subprocess
import sys

from harness import REPOSITORY

MODULE = """
from contextlib import nullcontext

import pytest

from harness.scheduling import shared_in_group

def fill(directory):
    for name in ("1.wal", "node.log"):
        (directory / name).touch()
    return directory

@pytest.fixture(scope="module")
def lasting(tmp_path_factory):
    return fill(tmp_path_factory.mktemp("lasting"))

@pytest.fixture
def brief(tmp_path_factory, request):
    directory = fill(tmp_path_factory.mktemp("brief"))
    shared = shared_in_group(lambda path: nullcontext(fill(path)), tmp_path_factory)
    yield [directory, request.getfixturevalue("lasting"), shared]
    assert (directory / "1.wal").exists()

directories = []

def test_use(brief):
    directories.extend(brief)

def test_what_remains():
    remaining = [sorted(file.name for file in each.iterdir()) for each in directories]
    assert remaining == [["node.log"], ["1.wal", "node.log"], ["1.wal", "node.log"]]
"""


def test_only_the_logs_of_an_ended_fixture_are_deleted(tmp_path):
    shutil.copy(REPOSITORY / "pyproject.toml", tmp_path)
    (tmp_path / "test_fixtures.py").write_text(MODULE)
    command = [sys.executable, "-m", "pytest", "test_fixtures.py", "--basetemp", tmp_path / "temp"]
    env = {"PYTHONPATH": str(REPOSITORY / "tests/e2e")}
    result = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True)
    assert "2 passed" in result.stdout and result.returncode == 0, result.stdout + result.stderr
