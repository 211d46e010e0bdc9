"""Hosts with the .deb installed."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .host import Host, disposable_system


def install(host: Host, packages: Path) -> None:
    [deb] = packages.glob("*.deb")
    # Container images configure dpkg to leave out documentation. The triggers would index all man pages.
    host.run("dpkg", "--path-include=*", "--no-triggers", "--install", deb)


@contextmanager
def debian_host(parent: Host, packages: Path) -> Iterator[Host]:
    with parent.isolated(disposable_system()) as host:
        install(host, packages)
        yield host
