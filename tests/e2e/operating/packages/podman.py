"""A Podman whose storage, networks and processes end with the test."""

import shlex
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness import REPOSITORY

from .host import LOOPBACK, Host, disposable_system

TOOLS = REPOSITORY / "target/tools"

# Podman's default limits exceed what a sandbox may grant.
CONFIGURATION = """
[containers]
default_ulimits = ["nofile=2048:2048", "nproc=2048:2048"]
http_proxy = false
log_driver = "k8s-file"
[network]
network_backend = "netavark"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
"""

# Lets the manual's commands run as printed.
DOCKER = f"""#!/bin/sh
export BUILDAH_FORMAT=docker PYTHONPATH={shlex.quote(str(TOOLS / "podman-compose"))}
[ "$1" = compose ] || exec podman "$@"
shift
exec {shlex.quote(sys.executable)} -m podman_compose "$@"
"""


@contextmanager
def podman_host(machine: Host, packages: Path) -> Iterator[Host]:
    """Yield a host whose directory holds the build context, and on which `docker` runs Podman."""
    assert (TOOLS / "podman").is_dir(), "run `scripts/setup podman compose`"
    shutil.copytree(packages / "container", machine.directory / "target/packages/container")
    setup = [
        LOOPBACK,
        disposable_system(TOOLS / "podman"),
        "mkdir -p /var/lib/containers /run/bin",
        "mount -t tmpfs tmpfs /var/lib/containers",
        "mount -t tmpfs tmpfs /dev/shm",
        f"echo {shlex.quote(CONFIGURATION)} >/etc/containers/containers.conf",
        'printf \'[storage]\\ndriver = "overlay"\\nrunroot = "/run/containers/storage"\\n'
        'graphroot = "/var/lib/containers/storage"\\n\' >/etc/containers/storage.conf',
        "ln -s /usr/sbin/xtables-nft-multi /run/bin/iptables",
        "ln -s /usr/sbin/xtables-nft-multi /run/bin/ip6tables",
        f"echo {shlex.quote(DOCKER)} >/run/bin/docker",
        "printf '#!/bin/sh\\nexec \"$@\"\\n' >/run/bin/sudo",
        "chmod +x /run/bin/docker /run/bin/sudo",
        f"cp {shlex.quote(str(packages.parent / 'ringfence'))} /run/bin",
    ]
    with machine.isolated(*setup, network=True, processes=True) as isolated:
        host = Host(machine.directory, (*isolated.prefix, "env", "PATH=/run/bin:/usr/sbin:/usr/bin"))
        try:
            yield host
        finally:
            # This also removes their control groups, which outlive a namespace.
            host.attempt("podman", "rm", "--all", "--force", "--time=0")
            host.attempt("podman", "pod", "rm", "--all", "--force")
