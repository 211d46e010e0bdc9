"""Runs the programs in `agents/` with the SDKs of a source tree."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

from harness import Api
from harness.process import environment

AGENTS = Path(__file__).with_name("agents")
SDKS = ("python", "typescript")


def run_agent(sdk: str, source: Path, orchestrator: Api) -> Any:
    return _run("agent", sdk, source, orchestrator)


def run_worker(sdk: str, source: Path, orchestrator: Api) -> Any:
    return _run("worker", sdk, source, orchestrator)


def _run(program: str, sdk: str, source: Path, orchestrator: Api) -> Any:
    commands: dict[str, list[str | Path]] = {
        "python": [sys.executable, AGENTS / f"{program}.py"],
        "typescript": ["node", AGENTS / f"{program}.mjs", source / "sdk/typescript/dist/index.js"],
    }
    env = {
        "PYTHONPATH": str(source / "sdk/python/src"),
        "RINGFENCE_URL": ",".join(orchestrator.urls),
        "RINGFENCE_TOKEN": orchestrator.token,
    }
    result = subprocess.run(
        commands[sdk], env=environment(env), capture_output=True, text=True, timeout=120, check=False
    )
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)
