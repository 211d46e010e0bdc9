"""`cluster issue` adds a node's directory or renews its certificate, and changes nothing else."""

import json
import ssl
import tomllib

import pytest

from harness import wait_until

from . import certificates
from .files import changed, contents, mode


def test_a_replacement_gets_a_directory_and_takes_the_old_nodes_place(make_deployment):
    deployment = make_deployment("--san", "lb.example")
    before, old = contents(deployment.directory), deployment.nodes[2]
    result = deployment.issue("--node", "4=localhost:7104", "--replaces", 3)
    assert "cluster add 4 localhost:7204" in result.stdout + result.stderr

    after = contents(deployment.directory)
    new = {name.replace("node-1", "node-4") for name in before if name.startswith("node-1/")}
    lists = {"ca/cluster.json", "client/profile.json", "monitoring/prometheus.yml"}
    assert changed(before, after) == new | lists
    for name in ["signing.pem", "audit.key", "operator.token"]:
        assert after[f"node-4/{name}"] == before[f"node-1/{name}"]
        assert mode(deployment.directory / "node-4" / name) == 0o600
    cluster = tomllib.loads(after["node-4/node.toml"].decode())["cluster"]
    assert cluster["initial"] == [] and not cluster.get("auto_bootstrap")
    assert "lb.example" in certificates.names(deployment.directory / "node-4/node.pem")
    urls = [node.url for node in deployment.nodes[:2]] + ["https://localhost:7104"]
    assert json.loads(after["client/profile.json"])["urls"] == urls
    scrape = after["monitoring/prometheus.yml"].decode()
    assert "localhost:7104" in scrape and str(old.port) not in scrape
    assert "already used" in deployment.issue("--node", old.argument, check=False).stderr


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--node 2=localhost", "--renew"),
        ("--node 9 --renew", "9"),
        ("--node 4", "HOST"),
        ("--node 4=localhost --replaces 9", "9"),
        ("--node 4=d..example", "d..example"),
    ],
)
def test_a_mistake_changes_nothing(make_deployment, arguments, message):
    deployment = make_deployment()
    before = contents(deployment.directory)
    result = deployment.issue(*arguments.split(), check=False)
    assert result.returncode in (1, 2) and message in result.stderr, result.stderr
    assert contents(deployment.directory) == before


def test_renewal_replaces_only_the_certificate_and_key(make_deployment):
    deployment = make_deployment("--san", "lb.example", "--days", 10)
    file, before = deployment.directory / "node-2/node.pem", contents(deployment.directory)
    names = certificates.names(file)
    deployment.issue("--node", 2, "--renew")
    assert changed(before, contents(deployment.directory)) == {"node-2/node.pem", "node-2/node-key.pem"}
    assert (certificates.names(file), certificates.days_left(file)) == (names, 365)
    assert mode(file.with_name("node-key.pem")) == 0o600


@pytest.mark.matrix
def test_a_renewed_certificate_is_served_without_a_restart(deployment):
    node = deployment.nodes[1]
    deployment.issue("--node", f"{node.argument},other.example", "--renew")
    file = node.directory / "node.pem"
    assert "other.example" in certificates.names(file)
    expected = ssl.PEM_cert_to_DER_cert(file.read_text())

    def served():
        return ssl.PEM_cert_to_DER_cert(ssl.get_server_certificate(("127.0.0.1", node.port)))

    wait_until("the new certificate is served", lambda: served() == expected)
    node.wait_ready()
