"""The routine procedures of the manual work as printed, under the units, and fail no request."""

import pytest

from harness import wait_until

from .load import undisturbed
from .network import HOSTS
from .reader import section


def copies(installation, content):
    return [
        file
        for file in installation.prod.parent.rglob("*")
        if file.is_file() and content in file.read_bytes()
    ]


def assert_rebuildable(installation):
    """Each host has exactly the files of its directory in `prod`."""
    installation.reader.type(
        """for id in "${!hosts[@]}"; do
          diff <(cd prod/node-$id; sha256sum * | sort) \
            <(ssh ${hosts[id]} "sudo sh -c 'cd /etc/ringfence/node; sha256sum *'" | sort)
        done"""
    )


def members(installation):
    return {node["id"]: node["peer"] for node in installation.cli("cluster status")["nodes"]}


def restart(installation):
    reader, before = installation.reader, installation.pids("ringfence")
    reader.type("sed -i 's/# keep_days/keep_dayz/' prod/node-*/node.toml")
    with pytest.raises(AssertionError, match="keep_dayz"):
        reader.type(*section("nodes", "Restart a node"))
    assert installation.pids("ringfence") == before
    reader.type("sed -i s/keep_dayz/keep_days/ prod/node-*/node.toml")
    reader.follow_section("nodes", "Restart a node")
    assert not installation.pids("ringfence") & before


def renew(installation):
    reader, old = installation.reader, (installation.prod / "node-1/node.pem").read_bytes()
    reader.follow_section("tls", "Renew a certificate")
    assert not copies(installation, old)
    files = {host: f"prod/node-{number}/node.pem" for number, host in enumerate(HOSTS, 1)}
    wait_until(
        "the new certificates are served", lambda: all(reader.is_served(*pair) for pair in files.items())
    )


def replace_ca(installation):
    old = [(installation.prod / "ca" / name).read_bytes() for name in ("ca.pem", "ca-key.pem")]
    for step in section("tls", "Replace the CA"):
        installation.reader.type(step)
        # OpenSSL must be able to tell the two CAs apart.
        installation.reader.type("curl -fsS --cacert prod/monitoring/ca.pem https://a.example:7101/healthz")
    assert not [file for content in old for file in copies(installation, content)]


def replace_node(installation):
    installation.cli("cluster leader 3")
    installation.reader.follow_section("nodes", "Replace a node")
    assert "c.example" not in installation.reader.follow_section("nodes", "Update the clients")
    assert members(installation).keys() == {1, 2, 4}


def replace_lost_node(installation):
    installation.cli("cluster leader 1")
    installation.crash("c.example")
    installation.reader.follow_section("nodes", "Replace a node")
    # The cluster has a quorum without node 2 only if node 4 votes.
    installation.network.ssh("b.example", "sudo systemctl disable --now ringfence")


def move_node(installation):
    installation.reader.follow_section("nodes", "Change a node's address")
    assert "b.example" not in installation.reader.follow_section("nodes", "Update the clients")
    assert members(installation)[2] == "e.example:7201"
    assert not copies(installation, b"b.example:")


def rotate_operator_token(installation):
    old = (installation.prod / "ca/operator.token").read_bytes()
    installation.reader.follow_section("rotate-secrets", "Operator token")
    assert not copies(installation, old)


def rotate_role_token(installation):
    tokens = installation.cli("token list", "default")["items"]
    [old] = [token["id"] for token in tokens if token["name"] == "gateway"]
    installation.reader.type(f"export OLD={old}")
    installation.reader.follow_section("rotate-secrets", "Role token")


FURTHER = [restart, renew, replace_lost_node, move_node, rotate_operator_token, rotate_role_token]


@pytest.mark.parametrize(
    "procedures",
    [(replace_ca, replace_node), *(pytest.param((each,), marks=pytest.mark.long) for each in FURTHER)],
    ids=lambda procedures: "-".join(each.__name__ for each in procedures),
)
def test_no_request_fails(installation, billing, procedures):
    with undisturbed(installation, billing):
        for procedure in procedures:
            procedure(installation)
    assert_rebuildable(installation)


@pytest.mark.long
def test_signing_key_is_rotated_although_a_node_is_replaced_meanwhile(installation, billing):
    reader, old = installation.reader, (installation.prod / "ca/signing.pem").read_bytes()
    *introduce, retire = section("rotate-secrets", "Signing key")

    def status(agent):
        request = f"--oauth2-bearer {agent.token} https://d.example:7101/v1/leases"
        return reader.type(f"curl -sS --cacert prod/ca/ca.pem -o /dev/null -w '%{{http_code}}' {request}")

    with undisturbed(installation, billing) as early:
        reader.type("".join(introduce))
        replace_node(installation)
        assert status(early) == "200"
    # The second agent stands for the wait: only its credential has the new signature.
    with undisturbed(installation, billing):
        reader.type(retire)
    assert status(early) == "401"
    assert not copies(installation, old)
    assert_rebuildable(installation)
