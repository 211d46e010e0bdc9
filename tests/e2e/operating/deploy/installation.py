"""The manual's production setup: three nodes and two gateways under their units, and two spare hosts.

Each host has private overlays of /etc, /usr and /var, and its operator needs `sudo`.
"""

import json
import shlex
import signal
import sys
from pathlib import Path
from typing import Any

from harness import REPOSITORY, Binaries
from operating.packages.host import disposable_system

from . import systemctl
from .network import HOSTS, WORKSTATION, Network
from .reader import Reader, section

GATEWAYS = ["gateway-1.example", "gateway-2.example"]
SERVERS = [*HOSTS, "d.example", "e.example", *GATEWAYS]
# The two capabilities are for the stand-in of sudo. They give no access to files.
LOGIN = """env PATH=/usr/sbin:/usr/bin:/sbin:/bin
    setpriv --reuid 65534 --regid 65534 --clear-groups
    --inh-caps=+setuid,+setgid --ambient-caps=+setuid,+setgid"""
PACKAGE = """
    touch /usr/bin/ringfence
    mount --bind -o ro {program} /usr/bin/ringfence
    install -D -m 644 -t /usr/lib/systemd/system {repository}/cluster/systemd/*.service
    sh {repository}/packaging/debian/postinst configure
    install {repository}/tests/e2e/operating/deploy/bin/sudo /usr/bin/sudo
    echo {systemctl} | install /dev/stdin /usr/bin/systemctl
    chown 65534 .
"""


class Installation:
    def __init__(self, directory: Path, binaries: Binaries) -> None:
        self.network = Network(directory, binaries, SERVERS, setup=disposable_system())
        self.reader = Reader(self.network)
        self.prod = self.network.home(WORKSTATION) / "prod"
        self._binaries, self._services = binaries, directory / "services"

    def start(self) -> "Installation":
        """Form the cluster, create the tenant and set up the shell."""
        self.network.start()
        for host in SERVERS:
            self._install_package(host)
        self.reader.follow_section("deploy", "1. Generate the directories")
        for number, host in enumerate(HOSTS, 1):
            self.reader.type(f"scp -r prod/node-{number} {host}:node-1")
            self.network.ssh(host, section("install", "Start a node")[0])
        self.reader.type(section("deploy", "3. Create a tenant")[0])
        self.reader.follow_section("nodes", "Set up your shell")
        return self

    def _install_package(self, host: str) -> None:
        (self._services / host).mkdir(parents=True)
        command = shlex.join([sys.executable, "-IS", systemctl.__file__, str(self._services / host)])
        values = {
            "program": self._binaries.ringfence,
            "repository": REPOSITORY,
            "systemctl": f'#!/bin/sh\nexec {command} "$@"',
        }
        self.network.run(host, PACKAGE.format(**{name: shlex.quote(str(v)) for name, v in values.items()}))
        self.network.set_login(host, LOGIN)

    def start_gateways(self, config: str) -> None:
        for host in GATEWAYS:
            self.reader.type(f"scp -r prod/default {host}:tenant")
            self.network.ssh(host, f"echo {shlex.quote(config)} >gateway.toml")
            self.network.ssh(host, section("install", "Start a gateway")[0])

    def cli(self, command: str, profile: str = "client") -> Any:
        return json.loads(self.reader.type(f"ringfence --cluster-dir prod/{profile} {command} --output json"))

    def pids(self, unit: str) -> set[str]:
        return {file.read_text() for file in self._services.glob(f"*/{unit}.pid")}

    def crash(self, host: str) -> None:
        for file in self._services.glob(f"{host}/*.pid"):
            systemctl.stop(file, signal.SIGKILL)

    def close(self) -> None:
        self.network.close()
        for host in SERVERS:
            self.crash(host)
