"""The queue servers, from `scripts/setup queues`."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness import Process, reserve_port, wait_until


@contextmanager
def redis_server(directory: Path) -> Iterator[str]:
    """Yield the server's address."""
    port = reserve_port()
    with _serve(directory, "Ready to accept", "redis-server", "--bind", "127.0.0.1", "--port", port):
        yield f"127.0.0.1:{port}"


@contextmanager
def temporal_server(directory: Path) -> Iterator[str]:
    """Yield the development server's address."""
    port = reserve_port()
    options = ["--headless", "--ip=127.0.0.1", f"--port={port}", "--disable-config-env"]
    # By default, the server looks for timeouts once a second.
    for setting in ("frontend.enableServerVersionCheck=false", 'history.timerProcessorMaxTimeShift="100ms"'):
        options += ["--dynamic-config-value", setting]
    with _serve(directory, f":{port}", "temporal", "server", "start-dev", *options):
        yield f"127.0.0.1:{port}"


@contextmanager
def _serve(directory: Path, ready: str, program: str, *args: object) -> Iterator[None]:
    assert shutil.which(program), "run `scripts/setup queues` and `source scripts/lib/env.sh`"
    env = {
        "HOME": str(directory),
        "TEMPORAL_VERSION_CHECK_DISABLED": "1",
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    server = Process([program, *args], directory / program, env, cwd=directory)
    try:
        wait_until(f"{program} is ready", lambda: ready in server.stdout or not server.running, 120)
        assert server.running, server.stdout + server.stderr
        yield
    finally:
        server.kill()
