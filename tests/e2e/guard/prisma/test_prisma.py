"""Prisma's transactions, batching and errors inside a guarded handler."""

import subprocess

from harness import REPOSITORY


def test_prisma_writes_in_the_guards_transaction():
    command = ["node", "--test", "test/guard/prisma.js"]
    directory = REPOSITORY / "sdk/typescript"
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
