"""Hosts with the .deb installed."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness import REPOSITORY, Binaries

from .host import Host, disposable_system


def build_packages(binaries: Binaries, directory: Path) -> Path:
    host = Host(directory)
    # A debug build's symbols take long to compress.
    host.run("strip", "-o", "ringfence", binaries.ringfence)
    host.run(REPOSITORY / "scripts/package", "--binary", "ringfence", "--out", "out", timeout_s=800)
    return directory / "out"


def install(host: Host, packages: Path) -> None:
    [deb] = packages.glob("*.deb")
    # Container images configure dpkg to leave out documentation. The triggers would index all man pages.
    host.run("dpkg", "--path-include=*", "--no-triggers", "--install", deb)


@contextmanager
def debian_host(parent: Host, packages: Path) -> Iterator[Host]:
    with parent.isolated(disposable_system()) as host:
        install(host, packages)
        yield host
