"""An unusable certificate or key gets an error that names the cause, wherever it is configured."""

import itertools
import re
import subprocess

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import PrivateFormat

from gateway.http_support import tracker_config
from gateway.real.support import program
from harness import reserve_port, wait_until
from harness.selection import first_in_ci

from .certificates import Certificate

PLACES = ["api", "peer", "gateway", "client"]
# The cause and the fix.
FAULTS = {
    "pkcs8": ["encrypted", "openssl pkey"],
    "legacy": ["encrypted", "openssl pkey"],
    "reversed": ["order|revers", "first"],
    "p521": ["P-521", "P-256"],
    "p521-sec1": ["P-521", "P-256"],
}
KEYS = {
    "p384": lambda: ec.generate_private_key(ec.SECP384R1()),
    "ed25519": ed25519.Ed25519PrivateKey.generate,
    "rsa2048": lambda: rsa.generate_private_key(65537, 2048),
    "rsa4096": lambda: rsa.generate_private_key(65537, 4096),
}


@pytest.fixture
def issue(tmp_path, ca):
    """Issue a certificate from an intermediate CA, with one of FAULTS or KEYS."""

    def issue(case):
        intermediate = Certificate(tmp_path, ca, is_ca=True)
        key = ec.generate_private_key(ec.SECP521R1()) if "p521" in case else KEYS.get(case, lambda: None)()
        leaf = Certificate(tmp_path, intermediate, key=key)
        chain = [leaf.pem, intermediate.pem]
        leaf.file.write_text("".join(reversed(chain) if case == "reversed" else chain))
        form = PrivateFormat.TraditionalOpenSSL if case in ("legacy", "p521-sec1") else PrivateFormat.PKCS8
        leaf.write_key(form, b"passphrase" if case in ("pkcs8", "legacy") else b"")
        return leaf

    return issue


def listener(place, leaf, ca):
    files = {f"tls.{place}_cert_file": str(leaf.file), f"tls.{place}_key_file": str(leaf.key_file)}
    return files | ({"tls.ca_file": str(ca.file)} if place == "peer" else {})


def client_env(url, leaf, ca):
    return {
        "RINGFENCE_URL": url.replace("http:", "https:"),
        "RINGFENCE_CA_FILE": str(ca.file),
        "RINGFENCE_CLIENT_CERT_FILE": str(leaf.file),
        "RINGFENCE_CLIENT_KEY_FILE": str(leaf.key_file),
    }


def check_gateway(binaries, directory, leaf):
    top = f'listen = "127.0.0.1:0"\ntls = {{ cert_file = "{leaf.file}", key_file = "{leaf.key_file}" }}'
    (directory / "secret").touch(0o600)
    (directory / "secret").write_text("secret-of-the-upstream")
    (directory / "gateway.toml").write_text(tracker_config(f"http://127.0.0.1:{reserve_port()}", top=top))
    return binaries.cli("gateway", "check", "--config", directory / "gateway.toml", check=False)


@pytest.mark.parametrize(("place", "fault"), first_in_ci(*itertools.product(PLACES, FAULTS)))
def test_the_error_names_the_cause_and_the_fix(make_cluster, binaries, tmp_path, issue, ca, place, fault):
    leaf = issue(fault)
    if place == "gateway":
        error = check_gateway(binaries, tmp_path, leaf).stderr
    elif place == "client":
        env = client_env(f"http://127.0.0.1:{reserve_port()}", leaf, ca) | {"RINGFENCE_TOKEN": "unused"}
        error = binaries.cli("token", "list", env=env, check=False).stderr
    else:
        error = make_cluster(1, config=listener(place, leaf, ca), start=False).nodes[0].startup_error()
    error = error.replace(str(tmp_path), "")
    assert all(re.search(pattern, error) for pattern in FAULTS[fault]), error
    assert leaf.key_file.read_text().splitlines()[-3] not in error


@pytest.mark.parametrize("case", first_in_ci(*KEYS, "pkcs8", "legacy"))
def test_the_keys_that_the_manual_lists_work(make_cluster, binaries, tmp_path, issue, ca, case):
    leaf = issue(case)
    if case in FAULTS:
        command = [program("openssl", "openssl"), "pkey", "-in", leaf.key_file, "-passin", "pass:passphrase"]
        leaf.key_file.write_bytes(subprocess.run(command, check=True, capture_output=True).stdout)
    clients = {"tls.client_ca_file": str(ca.file), "tls.require_client_cert": True}
    cluster = make_cluster(
        1, config=listener("api", leaf, ca) | listener("peer", leaf, ca) | clients, start=False
    )
    node = cluster.nodes[0].start("--bootstrap")
    env = client_env(node.url, leaf, ca) | {"RINGFENCE_TOKEN": cluster.operator_token}

    def serves():
        assert node.running, node.log
        return binaries.cli("token", "list", env=env, check=False).returncode == 0

    wait_until("the node admits the client", serves, 30)
    checked = check_gateway(binaries, tmp_path, leaf)
    assert checked.returncode == 0, checked.stderr
