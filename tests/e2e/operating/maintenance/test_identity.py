"""A restore that misses the service's directory, and a cluster that forms a second time."""

import os
import shutil

import pytest

from harness import wait_until

from .cases import cases
from .doctor import Doctor
from .metrics import metric
from .restores import lose_data, restore, try_restore

SERVICE_ID = 54321
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="changing a file's owner needs root")


def test_a_node_does_not_start_empty_beside_a_misplaced_restore(own, node, binaries, backup, tmp_path):
    service = tmp_path / "service"
    node.env["RINGFENCE_NODE_DATA_DIR"] = str(service)
    cluster_id = own.start().operator.call("GET", "/v1/cluster")["cluster"]
    own.cli("cluster", "backup", backup)
    node.kill()
    shutil.rmtree(service)
    assert try_restore(own, backup).returncode == 0

    message = node.startup_error()
    assert node.process.wait() == 2 and str(service) in message and str(node.data_dir) in message
    checked = binaries.cli("serve", "--config", node.config_file, "--check", env=node.env, check=False)
    assert checked.returncode == 2 and str(node.data_dir) in checked.stderr

    restore(own, backup, env=node.env)
    assert own.operator.call("GET", "/v1/cluster")["cluster"] == cluster_id


@pytest.mark.matrix
@pytest.mark.parametrize("change", ["moved", "linked", "lost"])
def test_the_record_of_a_restore_prevents_no_legitimate_start(own, node, cluster, backup, tmp_path, change):
    cluster.cli("cluster", "backup", backup)
    assert try_restore(own, backup).returncode == 0
    service = tmp_path / "service"
    node.env["RINGFENCE_NODE_DATA_DIR"] = str(service)
    if change == "moved":
        node.data_dir.rename(service)
    elif change == "linked":
        service.symlink_to(node.data_dir)
    else:
        shutil.rmtree(node.data_dir)

    node.start().wait_listening()

    if change == "lost":
        wait_until("the node advises a restore", lambda: "restore" in node.get("/readyz").text, 20)
        assert "--bootstrap" not in node.log + node.get("/readyz").text
    else:
        node.wait_ready()


@pytest.mark.matrix
def test_a_restore_prints_an_absolute_directory(cluster, node, binaries, spawn, backup):
    cluster.cli("cluster", "backup", backup)
    config = node.write_config()
    command = spawn(
        binaries.ringfence, "cluster", "restore", backup, "--config", config.name, cwd=config.parent
    )
    assert command.wait() == 0 and str(node.data_dir) in command.stderr


@as_root
@cases("owned", "data directory", "parent", "configuration", "nothing")
def test_root_restores_for_the_user_of_the_service(cluster, own, node, backup, owned):
    cluster.cli("cluster", "backup", backup)
    paths = {"data directory": node.data_dir, "parent": own.directory, "configuration": node.write_config()}
    if owned == "data directory":
        node.data_dir.mkdir(mode=0o700)
    if owned in paths:
        os.chown(paths[owned], SERVICE_ID, SERVICE_ID)

    assert try_restore(own, backup).returncode == 0

    owners = {(file.stat().st_uid, file.stat().st_gid) for file in (node.data_dir, *node.data_dir.rglob("*"))}
    assert owners == {(SERVICE_ID, SERVICE_ID) if owned in paths else (0, 0)}


@as_root
@pytest.mark.long
def test_a_failed_restore_as_root_leaves_the_service_no_foreign_files(own, node, backup):
    own.start().cli("cluster", "backup", backup)
    source = lose_data(own)
    node.data_dir.mkdir()
    for file in (node.data_dir, source, *source.rglob("*")):
        os.chown(file, SERVICE_ID, SERVICE_ID)

    assert try_restore(own, source, "--fence-above", (1 << 64) - 1).returncode != 0

    assert {file.stat().st_uid for each in (source, node.data_dir) for file in each.rglob("*")} == {
        SERVICE_ID
    }


def wipe(deployment):
    deployment.close()
    for node in deployment.nodes:
        node.wipe()


def wait_replaced(deployment, value):
    nodes = deployment.nodes
    wait_until(
        f"the gauge is {value}", lambda: all(metric(each, "cluster_replaced") == value for each in nodes), 20
    )


@pytest.mark.matrix
@pytest.mark.parametrize("remedy", ["restore", "delete the records", "restore under systemd"])
def test_a_second_founding_is_reported_until_it_is_dealt_with(make_deployment, backup, remedy):
    deployment = make_deployment(size=2)
    first, second = nodes = deployment.nodes
    homes = [node.directory / ("state" if "systemd" in remedy else "") for node in nodes]
    if "systemd" in remedy:
        for node, home in zip(nodes, homes, strict=True):
            home.mkdir()
            node.env["STATE_DIRECTORY"] = f"{node.directory / 'data'}:{home}"
    records = [home / "node.toml.cluster" for home in homes]
    doctor, original = Doctor.of(deployment), deployment.start().jwks()["cluster"]
    wait_until("the nodes record their cluster", lambda: all(record.exists() for record in records), 20)
    doctor.wait("identity", "ok")
    deployment.cli("cluster", "backup", backup)

    wipe(deployment)
    wait_replaced(deployment.start(), 1)
    wait_until(
        "it is logged", lambda: any("ERROR" in it and original in it for it in first.log.splitlines()), 20
    )
    deployment.close()
    deployment.start()
    doctor.wait("identity", "fail", original, "restore")

    if remedy == "delete the records":
        for record in records:
            record.unlink()
    else:
        wipe(deployment)
        deployment.cli("cluster", "restore", backup, "--config", first.config_file)
        first.start().wait_ready()
        second.start().wait_unready("cluster add")
        deployment.cli("cluster", "add", second.id, second.peer_address)
    wait_replaced(deployment.wait_ready(), 0)
    doctor.wait("identity", "ok")


@pytest.mark.long
@pytest.mark.parametrize("difference", ["incarnation", "cluster"])
def test_doctor_reports_urls_that_lead_to_two_clusters(own, binaries, backup, difference):
    own.start().cli("cluster", "backup", backup)
    other = own.new_node()
    if difference == "incarnation":
        binaries.cli("cluster", "restore", backup, "--config", other.write_config())
    other.config["cluster.initial"] = [f"{other.id}={other.peer_address}"]
    other.start("--bootstrap").wait_ready()

    Doctor.of(own).wait("identity", "fail", difference)
    Doctor.of(own, RINGFENCE_URL=other.url).wait("identity", "ok")
