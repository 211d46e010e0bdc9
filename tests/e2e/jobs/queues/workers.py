"""Starts worker processes."""

import sys
from collections.abc import Mapping
from pathlib import Path

from harness import REPOSITORY, Process

CELERY = "celery -A jobs.queues.celery_worker worker -c 2 -l INFO --without-mingle --without-gossip"
TEMPORAL = "jobs.queues.temporal_worker"


def start_module(command: str, directory: Path, name: str, env: Mapping[str, str]) -> Process:
    env = {"HOME": str(directory), "PYTHONPATH": str(REPOSITORY / "tests/e2e"), **env}
    return Process([sys.executable, "-m", *command.split()], directory / name, env, cwd=directory)
