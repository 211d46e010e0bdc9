"""Runs promtool on the shipped rules."""

import json
import subprocess
from collections.abc import Collection
from pathlib import Path

from gateway.real.support import program

from .recording import Recording
from .shipped import DIRECTORY


def promtool(*args: str | Path) -> None:
    command = [program("promtool", "prometheus"), *args]
    result = subprocess.run(command, cwd=DIRECTORY, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def replay(recording: Recording, directory: Path, without: Collection[str] = ()) -> None:
    """Check a recording against the rules with their real durations."""
    options = {"rule_files": [str(DIRECTORY / "alerts.yml")], "evaluation_interval": "30s"}
    file = directory / "replay.yml"
    file.write_text(json.dumps({**options, "tests": [recording.to_test(without)]}))
    promtool("test", "rules", file)
