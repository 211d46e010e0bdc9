"""A wrong host name is reported, by the nodes and by `doctor`."""

import json

import pytest

from harness import wait_until

from .network import WORKSTATION

DOCTOR = "ringfence --cluster-dir prod/client doctor --output json"


def failures(network, options=""):
    doctor = network.spawn(WORKSTATION, f"{DOCTOR} {options}")
    assert doctor.wait() == 1, doctor.stderr
    return [finding for finding in json.loads(doctor.stdout)["findings"] if finding["status"] == "fail"]


def deploy(network, *hosts):
    """Generate a cluster with these names, and start node 1 on a.example."""
    nodes = " ".join(f"--node {number}={host}" for number, host in enumerate(hosts, 1))
    network.run(WORKSTATION, f"ringfence cluster init --dir prod {nodes}; scp -r prod/node-1 a.example:node")
    node = network.spawn("a.example", "ringfence serve --config node/node.toml")
    probe = "ringfence health --config node/node.toml"
    wait_until("node 1 listens", lambda: not node.running or network.spawn("a.example", probe).wait() == 0)
    assert node.running, node.stderr
    return node


@pytest.mark.matrix
def test_a_name_that_does_not_resolve(network):
    node = deploy(network, "a.example", "misspelled.example")
    wait_until(
        "node 1 logs the name", lambda: "misspelled.example" in node.stderr and "host name" in node.stderr, 20
    )
    readiness = network.run(
        WORKSTATION, "curl -s --noproxy '*' --cacert prod/client/ca.pem https://a.example:7101/readyz"
    )
    assert "misspelled.example" in readiness
    [finding] = [each for each in failures(network) if "https://misspelled" in each["message"]]
    assert "DNS" in finding["next"]


@pytest.mark.matrix
def test_a_name_that_the_certificate_lacks(network):
    deploy(network, "a.example", "b.example")
    address = network.addresses["a.example"]
    finding = failures(network, f"--url https://{address}:7101")[0]
    assert address in finding["message"] and "certificate" in finding["message"]
    assert "--renew" in finding["next"]
