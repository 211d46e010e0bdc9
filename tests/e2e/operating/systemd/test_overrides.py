"""The printed overrides work, and so do those written for earlier releases."""

import pytest

from .manual import printed, table_override

pytestmark = pytest.mark.long

LEASE = "ringfence --cluster-dir tenant lease exec --scope job/any -- true"
# Holds back the mount until the test creates a file.
ATTACH = """[Unit]
DefaultDependencies=no
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -c 'until [ -e /run/attached ]; do sleep 1; done'
"""
# An upstream and a trace collector.
RECEIVER = """
require("http").createServer(async (request, response) => {
  let size = 0;
  for await (const chunk of request) size += chunk.length;
  console.log(request.url);
  response.end(request.method == "PUT" ? `${size}` : "");
}).listen(4318, "127.0.0.1");
"""
FILES = """listen = "127.0.0.1:7300"
[upstreams.files]
url = "http://127.0.0.1:4318"
mode = "transparent"
routes = [{ method = "PUT", path = "/{name}", resource = "files/{name}", action = "put" }]
"""


@pytest.fixture
def receiver(machine):
    machine.write("receiver.cjs", RECEIVER)
    machine.run("systemd-run --unit=test-receiver node ~/receiver.cjs")
    machine.wait_for("curl -s 127.0.0.1:4318")


def move_data(machine):
    machine.run(printed("install", "install -d"))
    machine.run("systemctl stop ringfence; mv /var/lib/ringfence/* /mnt/data/ringfence")


def assert_large_upload(machine, name):
    machine.run("head -c 3000000 /dev/zero >large")
    upload = f"curl -sS -T large http://127.0.0.1:4318/{name}"
    output = machine.run(f"ringfence --cluster-dir tenant exec --gateway http://127.0.0.1:7300 -- {upload}")
    assert "3000000" in output
    assert f"files/{name}" in machine.run("ringfence --cluster-dir tenant op list --output json")


def test_units_wait_for_a_late_mount_at_boot(machine, node, gateway, volume):
    move_data(machine)
    node.override(printed("install", "RequiresMountsFor=/mnt/data/ringfence"))
    machine.run("install -d -o ringfence-gateway /mnt/data/gateway")
    gateway.override(printed("install", "RequiresMountsFor=/mnt/data/gateway"))
    machine.write("/etc/systemd/system/test-attach.service", ATTACH)
    machine.run("sed -i s/nofail/nofail,x-systemd.requires=test-attach.service/ /etc/fstab")

    machine.reboot()
    machine.wait_for("systemctl is-active systemd-logind")
    for unit in node, gateway:
        assert unit.show("Job")
        assert unit.show("SubState") == "dead"
    machine.run("touch /run/attached")
    gateway.wait_until_ready()
    machine.run(LEASE)
    assert [unit.show("NRestarts") for unit in (node, gateway)] == ["0", "0"]


def test_spool_directory(machine, gateway, volume, receiver):
    for name, setting in [("default", ""), ("printed", printed("gateway", "spool_dir"))]:
        machine.write(gateway.config, setting + FILES)
        gateway.restart()
        assert_large_upload(machine, name)

    machine.run("install -d -o ringfence-gateway /mnt/data/gateway")
    gateway.edit('1c spool_dir = "/mnt/data/gateway"')
    machine.fail("systemctl reload ringfence-gateway")
    gateway.assert_start_fails("spool_dir")
    gateway.override(printed("install", "RequiresMountsFor=/mnt/data/gateway"))
    gateway.restart()
    assert_large_upload(machine, "elsewhere")


def test_settings_in_the_table(machine, node, gateway, receiver):
    machine.run(f"groupadd -f ssl-cert; chgrp ssl-cert {node.directory}/node-key.pem")
    node.assert_start_fails("node-key.pem")
    machine.run(f"sed -i s/7101/443/ {node.config} {gateway.directory}/profile.json tenant/profile.json")
    gateway.edit("s/7300/80/")
    for unit in node, gateway:
        unit.override(table_override())
        machine.run(f"systemctl restart {unit.name}")
    machine.wait_for("curl -fs http://127.0.0.1/readyz")
    machine.run(LEASE)
    machine.wait_for("journalctl -u test-receiver | grep /v1/traces")
    assert (gateway.show("TimeoutStopUSec"), gateway.show("UMask")) == ("5min 30s", "0022")


def test_earlier_data_override_is_retried_until_the_mount(machine, node, volume):
    move_data(machine)
    directory = "/mnt/data/ringfence"
    node.override(f"[Service]\nEnvironment=RINGFENCE_NODE_DATA_DIR={directory}\nReadWritePaths={directory}\n")
    machine.run("umount /mnt/data")
    machine.fail("systemctl start ringfence")
    machine.run("mount /mnt/data")
    node.wait_until_ready()
    machine.run(LEASE)


def test_own_command_with_a_wrapper_and_another_configuration(machine, node, gateway):
    for unit, command in (node, "serve"), (gateway, "gateway"):
        config = f"{unit.directory}/own.toml"
        machine.run(f"mv {unit.config} {config}")
        unit.override(f"[Service]\nExecStart=\nExecStart=timeout 1d ringfence {command} --config {config}\n")
        machine.run(f"systemctl restart {unit.name}")
    gateway.wait_until_ready()
    machine.run(LEASE)
