"""Quick checks of the unit files. tests/e2e/operating/systemd runs them under systemd."""

import re
import shlex
import socket

import pytest

from docs.pages import blocks
from harness import REPOSITORY, reserve_node_ports


def values(unit, key):
    return re.findall(rf"(?m)^{key}=(.*)", (REPOSITORY / f"cluster/systemd/{unit}.service").read_text())


@pytest.fixture
def configurations(tmp_path, binaries):
    """Write the files of a gateway, and of a node that has formed no cluster."""
    port = reserve_node_ports()
    binaries.cli("cluster", "init", "--dir", tmp_path / "prod", f"--node=1=127.0.0.1:{port}")
    node = (tmp_path / "prod/node-1").rename(tmp_path / "node") / "node.toml"
    node.write_text(node.read_text().replace("0.0.0.0", "127.0.0.1"))
    gateway = (tmp_path / "prod/client").rename(tmp_path / "gateway")
    (gateway / "operator.token").rename(gateway / "gateway.token")
    (gateway / "gateway.toml").write_text('listen = "127.0.0.1:0"\n[upstreams]\n')


@pytest.mark.parametrize(
    ("unit", "needed"), [("ringfence", "node/signing.pem"), ("ringfence-gateway", "gateway/gateway.toml")]
)
def test_commands_report_readiness_and_invalid_files(
    tmp_path, binaries, configurations, machine, cleanup, spawn, unit, needed
):
    manager = cleanup.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
    # `tmp_path` can be too long for a socket.
    manager.bind(str(machine.directory / "notify"))
    manager.settimeout(60)

    def start(key):
        line = " ".join([*values(unit, "Environment"), values(unit, key)[0]])
        line = re.sub("/etc/ringfence|/var/lib", str(tmp_path), line)
        command = shlex.split(line.replace("/usr/bin/ringfence", str(binaries.ringfence)))
        return spawn("env", *command, env={"NOTIFY_SOCKET": manager.getsockname()})

    assert values(unit, "Type") == ["notify"]
    service = start("ExecStart")
    assert b"READY=1" in manager.recv(4096)
    assert start("ExecReload").wait() == 0
    (tmp_path / needed).unlink()
    assert start("ExecReload").wait() != 0
    assert service.stop() == 0
    assert [str(start("ExecStart").wait())] == values(unit, "RestartPreventExitStatus")


def test_gateway_unit_leaves_mcp_servers_to_the_gateway():
    assert values("ringfence-gateway", "KillMode") == ["mixed"]
    assert values("ringfence-gateway", "OOMPolicy") == ["continue"]
    assert values("ringfence-gateway", "MemoryDenyWriteExecute") == []


def test_printed_overrides_replace_the_command_and_wait_for_their_mounts():
    bootstrap, *directories = blocks("operating/install.md", "ini")
    assert f"ExecStart=\nExecStart={values('ringfence', 'ExecStart')[0]} --bootstrap\n" in bootstrap
    for override in directories:
        [path] = re.findall("ReadWritePaths=(.*)", override)
        assert f"[Unit]\nRequiresMountsFor={path}\n" in override
