"""The Python SDK's tests of Django and httpx also pass on the oldest releases that its package accepts."""

import re
import sys

import pytest

from gateway.presets.github_stripe_support import installed
from harness import REPOSITORY

from .commands import run

GUARD, JOBS = "tests/e2e/guard/python_sdk", "tests/e2e/jobs"
RESENDS = "test_each_library_resolves_a_conflict_and_resends_a_lost_write"
CASES = {
    "django-views": ("django", f"{GUARD}/library/test_django.py"),
    "httpx-auth": ("httpx", "tests/e2e/leases/python_client/test_adapters.py"),
    # These two features depend on private names of httpx.
    "httpx-hooks": ("httpx", f"{JOBS}/agents/test_old_copies.py::test_a_hook_that_raises_hides_no_conflict"),
    "httpx-resends": ("httpx", f"{JOBS}/workers/test_python_conflicts.py::{RESENDS}"),
}


def on_oldest(*arguments, **env):
    modules = installed("oldest", "")
    return run("env", f"PYTHONPATH={modules}", sys.executable, *arguments, cwd=REPOSITORY, **env)


@pytest.mark.matrix
@pytest.mark.parametrize(("library", "tests"), CASES.values(), ids=CASES)
def test_oldest_release(binaries, tmp_path, library, tests):
    check(binaries, tmp_path, library, tests)


@pytest.mark.long
def test_protected_projects_on_the_oldest_django(binaries, tmp_path):
    check(binaries, tmp_path, "django", f"{GUARD}/protected/test_setup.py::test_django_project")


def check(binaries, tmp_path, library, tests):
    [minimum] = re.findall(rf'"{library}>=([\d.]+)', (REPOSITORY / "sdk/python/pyproject.toml").read_text())
    assert on_oldest("-c", f"import {library}; print({library}.__version__)").startswith(f"{minimum}.")

    options = ["-m", "not long", "--tb=short", "--basetemp", tmp_path / "temp"]
    on_oldest("-m", "pytest", tests, *options, RINGFENCE_BIN_DIR=str(binaries.ringfence.parent))
