"""A database never applies a step again, so an edit of a released migration would not reach it."""

import subprocess

import pytest

from harness import REPOSITORY

from .releases import PREVIOUS


def git(*args):
    return subprocess.check_output(["git", *args], cwd=REPOSITORY, text=True).splitlines()


@pytest.mark.parametrize("directory", ["crates/guard/sql", "crates/guard/src/store/sqlite"])
def test_released_migrations_are_unchanged(directory):
    commit = PREVIOUS.commit
    files = [name for name in git("ls-tree", "--name-only", commit, f"{directory}/") if name.endswith(".sql")]
    assert files
    assert git("hash-object", *files) == git("rev-parse", *(f"{commit}:{name}" for name in files))
