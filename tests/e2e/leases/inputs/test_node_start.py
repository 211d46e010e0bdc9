"""Node settings, key files and data directories as deployment tools produce them."""

import pytest

from harness import reserve_port, wait_until


@pytest.fixture
def cluster(make_cluster):
    return make_cluster(1, start=False)


@pytest.fixture
def node(cluster):
    return cluster.nodes[0]


def test_options_supply_required_settings(node):
    for key in ("node.id", "node.data_dir", "cluster.initial"):
        del node.config[key]
    options = ["--node-id", "1", "--data-dir", node.data_dir, "--cluster-initial", f"1={node.peer_address}"]
    node.start("--bootstrap", *options).wait_ready()


@pytest.mark.matrix
def test_settings_are_validated_after_merging(node):
    node.config["node.id"] = 0
    node.env["RINGFENCE_NODE_ID"] = "0"
    node.start("--bootstrap", "--node-id", "1").wait_ready()


@pytest.mark.matrix
@pytest.mark.parametrize("template", ["{},{}", "{}, {},", '["{}", "{}"]'])
def test_a_variable_holds_a_list(template, binaries, cluster, node):
    keys = [cluster.directory / name for name in ("signing.pem", "next.pem")]
    binaries.cli("cluster", "keygen", keys[1])
    node.env["RINGFENCE_SIGNING_KEY_FILES"] = template.format(*keys)
    [node.env["RINGFENCE_CLUSTER_INITIAL"]] = node.config.pop("cluster.initial")
    cluster.start()
    assert len(node.get("/.well-known/jwks.json").json()["keys"]) == 2


def test_a_variable_is_read_by_the_type_of_its_setting(cluster, node):
    node.env = {
        "RINGFENCE_NODE_DATA_DIR": "007",
        "RINGFENCE_METRICS_REQUIRE_TOKEN": "True",
        "RINGFENCE_AUDIT_KEEP_DAYS": "",
    }
    cluster.start()
    assert node.get("/metrics").status_code == 401
    assert (cluster.directory / "007").is_dir()


@pytest.mark.matrix
def test_unrelated_files_in_a_new_data_directory_are_ignored(cluster, node):
    (node.data_dir / "lost+found").mkdir(parents=True)
    for name in (".gitkeep", ".DS_Store", "README.md"):
        (node.data_dir / name).touch()
    cluster.start()


@pytest.mark.matrix
@pytest.mark.parametrize(
    "save",
    [
        pytest.param(lambda text: f"\n{text}\n\n".encode(), id="blank-lines"),
        pytest.param(lambda text: ("  " + text.replace("\n", " \n  ")).encode(), id="indented"),
        pytest.param(lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"), id="bom-crlf"),
        pytest.param(lambda text: text.encode("utf-16"), id="utf-16"),
    ],
)
def test_resaved_key_files_hold_the_same_keys(save, cluster, node):
    cluster.start()
    keys = node.get("/.well-known/jwks.json").json()
    node.stop()
    for name in ("signing.pem", "audit.key", "operator.token"):
        file = cluster.directory / name
        file.write_bytes(save(file.read_text()))
    node.start().wait_ready()
    assert node.get("/.well-known/jwks.json").json() == keys
    cluster.operator.call("GET", "/v1/cluster")


def test_a_member_moves_to_another_address(make_cluster):
    cluster = make_cluster(3)
    moved, other = cluster.followers()
    old, new = moved.peer_address, f"127.0.0.1:{reserve_port()}"
    moved.stop()
    members = ",".join(cluster.urls)
    initial = [entry.replace(old, new) for entry in moved.config["cluster.initial"]]
    moved.config |= {"peer.listen": new, "peer.advertise": new, "cluster.initial": initial}
    moved.start().wait_listening()
    wait_until(
        "the log names the old address and the command",
        lambda: old in moved.log and f"cluster add {moved.id} {new}" in moved.log,
    )

    cluster.cli("cluster", "add", moved.id, new, "--url", members)
    moved.wait_ready()
    other.kill()
    assert cluster.run().acquire("needs/both-remaining-voters")["state"] == "held"
