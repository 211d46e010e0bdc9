"""`serve --check` rejects what a start would, and both name the cause."""

import os
import shutil
from contextlib import closing

import pytest

from harness import wait_until
from harness.selection import in_ci
from operating.deploy import certificates
from operating.deploy.deployment import Deployment
from operating.deploy.files import contents
from operating.network.certificates import Certificate

from .cases import cases


@pytest.fixture(scope="module")
def stopped(tmp_path_factory, binaries):
    with closing(Deployment(tmp_path_factory.mktemp("check"), binaries, size=1)) as deployment:
        deployment.start().create_tenant(deployment.directory / "profile")
        deployment.nodes[0].process.stop()
    return deployment


@pytest.fixture
def node(stopped, tmp_path_factory):
    """A copy of a TLS node that has data. Its path has no word of the test's name."""
    [node] = stopped.nodes
    node.directory = shutil.copytree(stopped.directory / "node-1", tmp_path_factory.mktemp("copy") / "n")
    yield node
    node.kill()


def check(node):
    return node.deployment.binaries.cli("serve", "--config", node.config_file, "--check", check=False)


def edit(old, new):
    def change(node):
        text = node.config_file.read_text()
        assert old in text
        node.config_file.write_text(text.replace(old, new))

    return change


def add(table):
    return edit("[tls]", f"{table}\n[tls]")


def write(name, text):
    return lambda node: (node.directory / name).write_text(text)


def remove(name):
    return lambda node: (node.directory / name).unlink()


def new_audit_key(node):
    remove("audit.key")(node)
    node.deployment.binaries.cli("audit", "keygen", node.directory / "audit.key")


def foreign(name, attribute):
    return lambda node: getattr(Certificate(node.directory, is_ca=True), attribute).replace(
        node.directory / name
    )


def other_node_id(node):
    text = node.config_file.read_text().partition("[tls]")[0]
    node.config_file.write_text(text.replace("id = 1", "id = 2").replace('"1=', '"2='))


WEBHOOK = '[[webhooks]]\nname = "pager"\nurl = "https://127.0.0.1:1"\n'
OIDC = """[oidc]\nissuer = "https://127.0.0.1:1"\nclient_id = "console"
groups = [{ group = "sre", tenant = "default", roles = ["admin"] }]\n"""
# Each change, and a part of the message that names its cause.
PROBLEMS = {
    "another audit key": (new_audit_key, "audit"),
    "no audit key": (edit('key_file = "audit.key"', ""), "audit"),
    "typo": (edit("[api]", "[api]\nlistn = 1"), "listn"),
    "a level that is not served": (edit("[cluster]", "[cluster]\nmax_feature_level = 15"), "level 16 and"),
    "missing token": (remove("operator.token"), "operator.token"),
    "empty token": (write("operator.token", ""), "token"),
    "invalid signing key": (write("signing.pem", "junk"), "signing.pem"),
    "missing certificate": (remove("node.pem"), "node.pem"),
    "expired certificate": (certificates.expire, "expired"),
    "another private key": (foreign("node-key.pem", "key_file"), "key"),
    "another CA": (foreign("ca.pem", "file"), "ca_file"),
    "missing client CA": (edit("[tls]", '[tls]\nclient_ca_file = "absent"'), "absent"),
    "missing webhook secret": (add(WEBHOOK + 'secret_file = "absent"'), "absent"),
    "missing webhook CA": (add(WEBHOOK + 'format = "slack"\nca_file = "absent"'), "absent"),
    "missing OIDC secret": (add(OIDC + 'client_secret_file = "absent"'), "absent"),
    "missing OIDC CA": (add(OIDC + 'ca_file = "absent"'), "absent"),
    "missing proxy password": (
        add('[proxy]\nurl = "http://127.0.0.1:1"\nusername = "u"\npassword_file = "absent"'),
        "absent",
    ),
    "another node's data": (other_node_id, "node 1"),
    "diverged": (write("data/diverged.json", "{}"), "diverged"),
    "a file as the directory": (edit('data_dir = "data"', 'data_dir = "ca.pem"'), "ca.pem"),
}


@pytest.mark.parametrize(
    "problem",
    in_ci(PROBLEMS, "another audit key"),
)
def test_a_check_and_a_start_name_the_cause(node, problem):
    change, cause = PROBLEMS[problem]
    change(node)
    before = contents(node.directory)
    checked, after = check(node), contents(node.directory)

    process = node.start().process
    wait_until("the node exits", lambda: not process.running, 20)

    assert process.wait() != 0 and cause in node.log and "critical task" not in node.log, node.log
    assert checked.returncode == 2 and cause in checked.stderr, checked.stderr
    assert after == before


@cases("state", "running", "stopped", "new")
def test_a_valid_node_passes_and_is_not_changed(node, state):
    if state == "running":
        node.start().wait_ready()
    elif state == "new":
        node.wipe()
    before = contents(node.directory)

    checked = check(node)

    assert checked.returncode == 0 and f"{node.config_file} is valid" in checked.stdout + checked.stderr
    assert node.get("/readyz").is_success if state == "running" else contents(node.directory) == before
    assert (node.directory / "data").exists() == (state != "new")


@cases("days", (-2, -1), (1, 2))
def test_an_api_certificate_outside_its_validity_fails_the_check(node, days):
    certificate = Certificate(node.directory, days=days)
    edit('api_cert_file = "node.pem"', f'api_cert_file = "{certificate.file}"')(node)
    edit('api_key_file = "node-key.pem"', f'api_key_file = "{certificate.key_file}"')(node)
    checked = check(node)
    assert checked.returncode == 2 and certificate.file.name in checked.stderr


@pytest.mark.skipif(os.geteuid() != 0, reason="changing a file's owner needs root")
@cases("pattern", "data/*.json", "data/*/*", "node-key.pem")
def test_a_file_of_root_among_those_of_the_service_fails_the_check(node, pattern):
    for file in (node.directory, *node.directory.rglob("*")):
        os.chown(file, 54321, 54321)
    assert check(node).returncode == 0
    file = min(node.directory.glob(pattern))
    os.chown(file, 0, 0)
    file.chmod(0o600)
    checked = check(node)
    assert checked.returncode == 2 and file.name in checked.stderr, checked.stderr


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("option", "code", "text"),
    [
        ("--data-dir=typo", 0, "node.data_dir"),
        ("--api-listen=192.0.2.99:7101", 2, "not an address of this host"),
        ("--peer-listen=127.0.0.1:1", 0, "peer.listen has port 1"),
    ],
)
def test_a_valid_value_that_would_take_the_node_out_is_reported(node, binaries, option, code, text):
    checked = binaries.cli("serve", "--config", node.config_file, "--check", option, check=False)
    assert checked.returncode == code and text in checked.stderr, checked.stderr


def test_a_member_whose_data_directory_is_empty_fails_the_check(node, monkeypatch):
    monkeypatch.setattr(node, "env", {"STATE_DIRECTORY": str(node.directory)})
    node.start().wait_ready()
    wait_until("the node has noted its cluster", (node.directory / "node.toml.cluster").exists)
    edit('"data"', '"typo"')(node)
    checked = check(node)
    assert checked.returncode == 2 and "node.data_dir" in checked.stderr, checked.stderr
