"""The deployment, installation and restore pages work under systemd."""

import json

import pytest

from .hosts import follow, on_host, prepare_hosts
from .manual import printed
from .unit import Unit

pytestmark = pytest.mark.long

OPERATOR = "ringfence --cluster-dir prod/client"


def cluster_id(machine):
    return json.loads(machine.run(f"{OPERATOR} cluster status --output json 2>/dev/null"))["cluster"]


def next_fence(machine):
    return int(machine.run(printed("deploy", "release/prod-eu")).split("fence ")[-1])


def deploy(machine):
    machine.run(printed("deploy", "cluster init"))
    prepare_hosts(machine)
    start = "cd prod\n" + printed("install", "node-1/*")
    machine.run(start)
    node = Unit.node(machine)
    assert node.show("SubState") == "running"
    machine.fail(node.probe)
    for number in 2, 3:
        machine.run(on_host(number, start))
    node.wait_until_ready()
    machine.run(printed("deploy", "tenant create"))
    machine.wait_for(f"{OPERATOR} doctor")


@pytest.mark.timeout(1800)
def test_three_nodes_are_deployed_lost_and_restored(machine):
    deploy(machine)
    original = cluster_id(machine)
    machine.run(f"{OPERATOR} cluster backup monday.backup")
    fence = next_fence(machine)

    stop, start_others = printed("restore", "disable --now"), printed("restore", "# On b.example")
    follow(machine, stop)
    machine.run("rm -r /var/lib/ringfence*.old; systemctl start ringfence{,2,3}")
    machine.wait_for(f"({OPERATOR} doctor || true) | grep 'FAIL.*identity'")

    follow(machine, stop)
    assert "/var/lib/ringfence" in follow(machine, printed("restore", "monday.backup --config"))
    follow(machine, start_others)
    machine.run(printed("restore", "cluster add") + printed("restore", "tenant create"))
    assert cluster_id(machine) == original
    assert next_fence(machine) > fence
    assert machine.run("ringfence --cluster-dir prod/default gateway status").startswith("frozen")
    machine.run("export RINGFENCE_DIR=prod/client\n" + printed("restore", "default unfreeze"))


def test_restore_finds_the_directory_of_an_override(machine, node, volume):
    original = cluster_id(machine)
    machine.run(printed("restore", "disable --now"))
    machine.run(printed("install", "install -d"))
    node.override(printed("install", "RequiresMountsFor=/mnt/data/ringfence"))
    assert "/mnt/data/ringfence" in follow(machine, printed("restore", "--from-data-dir"))
    node.wait_until_ready()
    assert cluster_id(machine) == original
    assert machine.run("find /mnt/data/ringfence ! -user ringfence") == ""
    machine.run(
        f"systemctl reload ringfence; sudo -u ringfence ringfence serve --config {node.config} --check"
    )


def test_restore_into_another_directory_fails_the_start(machine, node):
    machine.run(f"{OPERATOR} cluster backup monday.backup")
    machine.run(printed("restore", "disable --now"))
    restore = f"ringfence cluster restore monday.backup --config {node.config}"
    machine.run(f"umask 077; RINGFENCE_NODE_DATA_DIR=~/elsewhere {restore}")
    node.assert_start_fails("/elsewhere")


def test_renewed_certificate_is_served_without_a_restart(machine, node):
    process = node.show("MainPID")
    issue, _copy = printed("deploy", "--renew").splitlines()
    machine.run(f"{issue}\ncd prod\n" + printed("install", "node-1/node.pem"))
    serial = machine.run("openssl x509 -noout -serial -in prod/node-1/node.pem")
    served = "(openssl s_client -connect a.example:7101 || true) | openssl x509 -noout -serial"
    machine.wait_for(f"{served} | grep {serial}")
    assert node.show("MainPID") == process
