"""Writes the directory of `ringfence up`."""

from pathlib import Path

from harness import Process, wait_until

from .build import Build
from .files import pack


def write(build: Build, scratch: Path, output: Path) -> None:
    # One node, because the test needs the same ports to be free.
    up = Process([build.binaries.ringfence, "up", "--nodes", 1, "--port", 0, "--dir", scratch], scratch)
    try:
        wait_until("up is ready", lambda: "ready" in up.stdout)
        build.binaries.cli("run", "create", "before-upgrade", "--cluster-dir", scratch)
    finally:
        up.stop()
    file = scratch / "cluster.json"
    file.write_text(file.read_text().replace(str(scratch.resolve()), "/srv/ringfence-data"))
    pack(output / "up.tar.xz", scratch.iterdir())
