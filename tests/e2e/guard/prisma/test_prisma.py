"""Prisma's transactions, batching and errors inside a guarded handler."""

import subprocess

import pytest

from harness import REPOSITORY


def run_tests(*arguments):
    command = ["node", "--test", "--test-reporter=tap", *arguments]
    directory = REPOSITORY / "sdk/typescript"
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def test_prisma_writes_in_the_guards_transaction():
    run_tests("test/guard/prisma.js")


def test_prisma_7_keeps_the_batches_of_people_and_agents_apart():
    """Prisma 8 has no batch loader, so only this case runs the guard's patch of it."""
    assert "# pass 4\n" in run_tests("--test-name-pattern=batches of one tick", "test/guard/prisma7.js")


@pytest.mark.matrix
def test_prisma_7_writes_in_the_guards_transaction():
    run_tests("test/guard/prisma7.js")
