"""One virtual machine with the .deb installed, which each test finds without any ringfence files."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from harness import REPOSITORY, Binaries
from operating.packages.debian import build_packages

from .machine import PAYLOAD_DISK, SPARE_DISK, Machine
from .manual import printed
from .unit import Unit

HOSTS = "127.0.0.1 localhost a.example collector.example\n127.0.0.2 b.example\n127.0.0.3 c.example\n"
RESET = """
systemctl stop 'ringfence*' 'test-*'
systemctl reset-failed
rm -rf /etc/ringfence/*/* /var/lib/ringfence*/* /var/lib/ringfence*.old ~/*
rm -f /etc/systemd/system/*.wants/ringfence*
if rm -r /etc/systemd/system/ringfence*; then systemctl daemon-reload; fi
! mountpoint -q /mnt/data || umount /mnt/data
sed -i /mnt/d /etc/fstab
"""


def build_payload(binaries: Binaries, directory: Path) -> Path:
    """Return the disk image for /opt."""
    files, image = directory / "opt", directory / "opt.img"
    [deb] = build_packages(binaries, directory).glob("*.deb")
    shutil.copytree(REPOSITORY / "target/tools/mcp/node_modules", files / "mcp/node_modules", symlinks=True)
    shutil.copy(deb, files / "ringfence.deb")
    shutil.copy(Path(__file__).with_name("server.cjs"), files)
    subprocess.run(["mke2fs", "-q", "-t", "ext4", "-d", files, image, "1G"], check=True)
    return image


@pytest.fixture(scope="package")
def booted(binaries: Binaries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    directory = tmp_path_factory.mktemp("machine")
    with closing(Machine(directory, build_payload(binaries, directory))) as machine:
        machine.log_in()
        machine.write("/etc/hosts", HOSTS)
        machine.write("/etc/fstab", f"{PAYLOAD_DISK} /opt ext4 ro\n")
        machine.run("mount /opt; cd /opt; sudo apt install ./ringfence.deb")
        yield machine


@pytest.fixture
def machine(booted: Machine) -> Machine:
    booted.run(RESET)
    return booted


@pytest.fixture(scope="package")
def installation(booted: Machine) -> str:
    """Follow the installation page for one node and a gateway, and return an archive of their files."""
    booted.run(RESET + "ringfence cluster init --dir prod --node 1=a.example")
    # Fewer heartbeats leave more of the emulated CPU to the tests.
    booted.run(r"printf '[raft]\nheartbeat_ms = 500\nelection_ms = 1000\n' >>prod/node-1/node.toml")
    Unit.node(booted).override(printed("install", "--bootstrap"))
    booted.run("cd prod\n" + printed("install", "node-1/*"))
    booted.run("ringfence --cluster-dir prod/client tenant create default --dir tenant")
    booted.write("gateway.toml", 'listen = "127.0.0.1:7300"\n[upstreams]\n')
    booted.run(printed("install", "gateway.token"))
    archive = "/var/installation.tar"
    files = "root etc/ringfence var/lib/ringfence etc/systemd/system/multi-user.target.wants"
    booted.run(f"systemctl stop 'ringfence*'; tar -C / -Scf {archive} {files}")
    return archive


@pytest.fixture
def node(installation: str, machine: Machine) -> Unit:
    """A cluster of one node, with the profile `tenant`."""
    machine.run(f"tar -C / -xf {installation}")
    unit = Unit.node(machine)
    unit.restart()
    return unit


@pytest.fixture
def gateway(machine: Machine, node: Unit) -> Unit:
    """A gateway without upstreams."""
    unit = Unit.gateway(machine)
    unit.restart()
    return unit


@pytest.fixture
def volume(machine: Machine) -> None:
    """An empty file system at /mnt/data."""
    machine.run(f"echo {SPARE_DISK} /mnt/data ext4 nofail >>/etc/fstab")
    machine.run(f"mkfs.ext4 -qF {SPARE_DISK}; systemctl daemon-reload; systemctl start /mnt/data")
