"""Errors of a start or a membership change name their cause."""

import socket

import pytest

from harness import wait_until
from operating.deploy.deployment import DeployedNode

from .cases import cases


@cases("listener", "api", "peer")
def test_a_port_in_use(make_deployment, listener):
    [node] = make_deployment(size=1).nodes
    port = node.port if listener == "api" else int(node.peer_address.rpartition(":")[2])
    with socket.create_server(("127.0.0.1", port)):
        assert node.start().process.wait() != 0
    assert str(port) in node.log and "in use" in node.log and "critical task" not in node.log, node.log


def assert_advises_the_peer_port(result):
    assert result.returncode != 0 and "frame" not in result.stderr, result.stderr
    assert "API" in result.stderr and "peer" in result.stderr, result.stderr


@pytest.mark.matrix
def test_adding_a_node_by_its_api_port(make_deployment, cleanup):
    deployment = make_deployment(size=1).start()
    new = DeployedNode(deployment, 2)
    cleanup.callback(new.kill)
    deployment.issue("--node", new.argument)
    new.start()
    wait_until("the new node listens", lambda: new.get("/healthz").is_success)

    assert_advises_the_peer_port(deployment.cli("cluster", "add", 2, f"127.0.0.1:{new.port}", check=False))

    deployment.cli("cluster", "add", 2, new.peer_address)


@pytest.mark.long
def test_adding_a_plaintext_node_by_its_api_port(own, node):
    address = own.start().new_node().start().wait_listening().config["api.listen"]
    assert_advises_the_peer_port(own.cli("cluster", "add", 2, address, "--url", node.url, check=False))


@pytest.mark.long
def test_adding_a_node_with_other_tls_settings(own, node, make_deployment):
    plain = own.start().new_node().start().wait_listening()
    deployment, foreign = make_deployment(size=1).start(), make_deployment(size=2).nodes[1].start()
    wait_until("the node listens", lambda: foreign.get("/healthz").is_success)
    attempts = [
        (own, foreign.peer_address, "TLS"),
        (deployment, plain.peer_address, "TLS"),
        (deployment, plain.config["api.listen"], "API"),
        (deployment, foreign.peer_address, "CA"),
    ]
    errors = [
        (word, to.cli("cluster", "add", 2, address, check=False).stderr) for to, address, word in attempts
    ]
    assert [(word, error) for word, error in errors if word not in error] == []


def test_adding_a_node_by_its_url(cluster):
    assert "host:port" in cluster.cli("cluster", "add", 2, cluster.urls[0], check=False).stderr


@pytest.mark.long
@pytest.mark.parametrize(
    ("scheme", "listener", "word"), [("https", "api", "http://"), ("http", "peer", "API")]
)
def test_a_url_with_the_wrong_scheme_or_port(cluster, scheme, listener, word):
    url = f"{scheme}://{cluster.nodes[0].config[f'{listener}.listen']}"
    assert word in cluster.cli("cluster", "status", "--url", url, check=False).stderr


def test_a_directory_in_place_of_a_backup(own, node):
    arguments = [own.directory, "--config", node.write_config()]
    assert "--from-data-dir" in own.binaries.cli("cluster", "restore", *arguments, check=False).stderr
