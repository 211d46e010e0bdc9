"""The units' commands form a cluster from the steps in the installation page."""

import os
import re
import shutil
import signal
from pathlib import Path

import pytest

from docs.pages import blocks
from harness import wait_until

from .debian import debian_host
from .host import LOOPBACK, needs_root
from .units import Unit

pytestmark = [pytest.mark.long, needs_root]

# The tests run as root. Without a running systemd, `enable` works but `--now` does not.
PRELUDE = 'sudo() { "$@"; }; systemctl() { command systemctl --root=/ "$1" "$3"; }\n'


def served_certificate(host):
    output = host.attempt("openssl", "s_client", "-connect", "127.0.0.1:7101").stdout
    return re.search(r"(?s)-----BEGIN.*?END CERTIFICATE-----", output)[0]


def test_nodes_and_gateway(machine, packages, cleanup, spawn):
    start_node, renew, start_gateway = [
        b for b in blocks("operating/install.md", "sh") if "sudo install -m 640" in b
    ]
    network = cleanup.enter_context(machine.isolated(LOOPBACK, network=True))
    hosts = [cleanup.enter_context(debian_host(network, packages)) for _ in range(3)]
    first = hosts[0]
    running = []

    def start(unit):
        trace = machine.directory / f"trace-{len(running)}"
        tracer = [
            shutil.which("strace"),
            "--follow-forks",
            "--summary-only",
            "--summary-columns=name",
            "-o",
            trace,
        ]
        process = spawn(*unit.command(*tracer))
        cleanup.callback(process.kill)
        running.append((unit, process, trace))

    first.run(
        "ringfence", "cluster", "init", "--dir", "c", *(f"--node={n}=127.0.0.{n}:710{n}" for n in "123")
    )
    for number, host in enumerate(hosts, 1):
        host.shell(PRELUDE + start_node.replace("node-1", f"c/node-{number}"))
        start(Unit(host, "ringfence"))
    first.run("RINGFENCE_DIR=c/client", "ringfence", "tenant", "create", "default", "--dir", "tenant")

    (machine.directory / "gateway.toml").write_text('listen = "127.0.0.1:7100"\n[upstreams]\n')
    first.shell(PRELUDE + start_gateway)
    node, gateway = Unit(first, "ringfence"), Unit(first, "ringfence-gateway")
    start(gateway)
    ready = ["ringfence", "health", "--ready", "--url", "http://127.0.0.1:7100"]
    wait_until("the gateway is ready", lambda: first.succeeds(*ready))

    assert all(host.run("ls", "/var/lib/ringfence") for host in hosts)
    for unit, test, path in [
        (gateway, "-r", "/etc/ringfence/node/signing.pem"),
        (gateway, "-x", "/var/lib/ringfence"),
        (node, "-r", "/etc/ringfence/gateway/gateway.token"),
        (node, "-w", "/etc/ringfence/node/node.toml"),
    ]:
        assert first.succeeds("test", test, path)
        assert not unit.account.succeeds("test", test, path), path

    old = served_certificate(first)
    first.run("ringfence", "cluster", "issue", "--dir", "c", "--node", "1", "--renew")
    first.shell(PRELUDE + renew.replace("node-1", "c/node-1"))
    wait_until("the node serves the new certificate", lambda: served_certificate(first) != old)

    for unit, process, trace in reversed(running):
        os.kill(int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text()), signal.SIGTERM)
        assert process.wait() == 0, process.stderr
        calls = set(re.findall(r"(?m)^\w+", trace.read_text())) - {"syscall", "total"}
        assert "listen" in calls
        assert calls - unit.allowed_system_calls() == set(), unit.name
