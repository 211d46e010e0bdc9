"""The clients that all writers use. Their process has the directory of the build as its argument."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import httpx
import ringfence

from .workers import TIMEOUT_S, Task


def connect(task: Task, source: Any) -> httpx.Client:
    if task.gateway_url:
        auth: httpx.Auth = ringfence.GatewayAuth(source, url=task.gateway_url, wait=TIMEOUT_S)
    else:
        auth = ringfence.GuardAuth(wait=TIMEOUT_S)
    return httpx.Client(headers={"Authorization": "Bearer bot-token"}, auth=auth, timeout=TIMEOUT_S)


def lowered(cents: int) -> int:
    return cents * 9 // 10


def exec_arguments(task: Task) -> list[str]:
    """Return the arguments of `ringfence` that precede a command."""
    options = ["--assignment", task.job, f"--attempt={task.attempt}", f"--ttl={TIMEOUT_S}s"]
    options += ["--resume"] if task.resumes else []
    options += ["--gateway", task.gateway_url] if task.gateway_url else []
    return ["exec", *options, "--"]


def run_program(name: str, *arguments: str) -> None:
    if code := subprocess.call([Path(sys.argv[1], name), *arguments]):
        raise RuntimeError(f"exit code {code}")
