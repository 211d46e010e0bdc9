"""Runs package tools."""

import subprocess
from pathlib import Path

from harness.process import environment


def run(*command: object, cwd: Path, **env: str) -> str:
    """Assert that a command succeeds, and return its output. It cannot import from the checkout."""
    # In a Git hook, these variables would redirect Git commands to the checkout.
    excluded = ("PYTHONPATH", "NODE_PATH", "GIT_DIR", "GIT_INDEX_FILE", "GIT_WORK_TREE")
    variables = {name: value for name, value in environment(env).items() if name not in excluded}
    args = [str(part) for part in command]
    result = subprocess.run(
        args, cwd=cwd, env=variables, stdin=subprocess.DEVNULL, capture_output=True, text=True
    )
    assert result.returncode == 0, f"{args} failed:\n{result.stdout}{result.stderr}"
    return result.stdout
