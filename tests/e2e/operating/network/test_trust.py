"""Which server certificates the CLI, a node and a gateway accept."""

import shutil
import subprocess

import pytest

from approvals.webhooks.support import count, freeze
from gateway.http_support import result
from gateway.real.support import program
from harness import wait_until
from harness.selection import first_in_ci

from .certificates import Certificate
from .outbound import Destinations, signs_in, traced_read

REJECTED = ["expired", "not yet valid", "another name", "another key"]


def self_signed(directory, case):
    """Return the certificate that a server presents, and the one that its client trusts."""
    options = {
        "expired": {"days": (-2, -1)},
        "not yet valid": {"days": (1, 2)},
        "another name": {"names": ["other.test"]},
    }
    served = Certificate(directory, is_ca=case != "not a CA", **options.get(case, {}))
    trusted = Certificate(directory, is_ca=True, subject=served.subject) if case == "another key" else served
    return served, trusted


@pytest.mark.matrix_except("valid", "expired", "another name", "another key")
@pytest.mark.parametrize("case", ["valid", "not a CA", *REJECTED])
def test_a_self_signed_upstream(make_agent, make_server, tmp_path, ca, case):
    served, trusted = self_signed(tmp_path, case)
    server = make_server(served.server_context())
    agent = make_agent('ca_file = "cas.pem"', url=server.url, files={"cas.pem": ca.pem + trusted.pem})
    response = agent.create()
    assert (result(response), len(server.requests)) == (((503, "busy"), 0) if case in REJECTED else (201, 1))
    assert "CaUsedAsEndEntity" not in response.text
    cause = {"expired": "expired", "another name": "name"}.get(case, "certificate")
    assert case not in REJECTED or cause in response.json()["detail"].lower(), response.text


@pytest.mark.matrix
def test_the_default_certificate_of_openssl_is_accepted(make_agent, make_server, tmp_path):
    served = Certificate(tmp_path)
    request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=receiver -addext subjectAltName=IP:127.0.0.1"
    files = ["-keyout", served.key_file, "-out", served.file]
    subprocess.run([program("openssl", "openssl"), *request.split(), *files], check=True, capture_output=True)
    agent = make_agent(f'ca_file = "{served.file}"', url=make_server(served.server_context()).url)
    assert result(agent.create()) == 201


@pytest.mark.parametrize("case", ["valid", *first_in_ci(*REJECTED)])
def test_a_self_signed_receiver_provider_and_collector(make_cluster, tmp_path, cleanup, case):
    served, trusted = self_signed(tmp_path, case)
    destinations = Destinations(tmp_path, cleanup, served.server_context(), "127.0.0.1")
    cluster = make_cluster(1, start=False)
    [node] = cluster.nodes
    destinations.configure(node, trusted.file)
    cluster.start()
    reason, trace = freeze(cluster, "default"), traced_read(cluster)
    assert signs_in(node) == (case == "valid"), node.log
    if case == "valid":
        destinations.receiver.wait_accepted(reason)
        wait_until("the span arrives", lambda: destinations.collector.spans(trace), 20)
    else:
        wait_until("the delivery fails", lambda: count(cluster, "deliveries_total", "pager", "failed"), 20)
        assert node.stop() == 0 and not destinations.were_called
    assert "CaUsedAsEndEntity" not in node.log


@pytest.fixture
def private_cluster(make_cluster, binaries, tmp_path, ca):
    """The CLI's variables for a node whose certificate is from `ca`."""
    served = Certificate(tmp_path, ca)
    config = {"tls.api_cert_file": str(served.file), "tls.api_key_file": str(served.key_file)}
    cluster = make_cluster(1, config=config, start=False)
    node = cluster.nodes[0].start("--bootstrap")
    env = {"RINGFENCE_URL": node.url.replace("http:", "https:"), "RINGFENCE_TOKEN": cluster.operator_token}
    trusting = env | {"RINGFENCE_CA_FILE": str(ca.file)}
    wait_until(
        "the node serves", lambda: not binaries.cli("token", "list", env=trusting, check=False).returncode
    )
    return env


@pytest.mark.matrix_except("SSL_CERT_FILE")
@pytest.mark.parametrize("variable", ["SSL_CERT_FILE", "SSL_CERT_DIR"])
def test_without_a_ca_file_the_cli_trusts_the_system(private_cluster, binaries, tmp_path, ca, variable):
    (directory := tmp_path / "system").mkdir()
    shutil.copy(ca.file, directory)
    env = private_cluster | {variable: str(ca.file if variable == "SSL_CERT_FILE" else directory)}
    listed = binaries.cli("token", "list", env=env, check=False)
    assert listed.returncode == 0, listed.stderr


@pytest.mark.matrix_except("no system CA")
@pytest.mark.parametrize("case", ["another system CA", "no system CA", "another CA file"])
def test_the_cli_explains_an_untrusted_cluster(private_cluster, binaries, tmp_path, ca, case):
    other = str(Certificate(tmp_path, is_ca=True).file)
    (tmp_path / "empty").mkdir()
    (tmp_path / "empty.pem").touch()
    env = {
        "another system CA": {"SSL_CERT_FILE": other},
        "no system CA": {
            "SSL_CERT_FILE": str(tmp_path / "empty.pem"),
            "SSL_CERT_DIR": str(tmp_path / "empty"),
        },
        "another CA file": {"SSL_CERT_FILE": str(ca.file), "RINGFENCE_CA_FILE": other},
    }[case]
    listed = binaries.cli("token", "list", env=private_cluster | env, check=False)
    assert listed.returncode != 0
    assert "certificate" in listed.stderr and "--ca-file" in listed.stderr, listed.stderr
