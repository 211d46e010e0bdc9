"""A node from `cluster issue` has the settings of an existing node, and its own identity."""

import os
import time
import tomllib
from contextlib import closing

import pytest

from approvals.webhooks.receiver import Receiver
from harness import wait_until

from .deployment import DeployedNode
from .files import contents, mode

NEW = "4=localhost:7104"
SHARED = """
[console]
url = "https://ops.example.test/ringfence"

[limits]
connections = 777

[proxy]
url = "http://proxy.example.test:3128"
username = "ringfence"
password_file = "secrets/proxy.password"

[oidc]
issuer = "https://id.example.test"
client_id = "ringfence"
client_secret_file = "oidc.secret"
groups = [{ group = "sre", tenant = "default", roles = ["admin"] }]

[[webhooks]]
name = "chat"
format = "slack"
url_file = "chat.url"
ca_file = "ca.pem"
"""
FILES = {
    "secrets/proxy.password": "password",
    "oidc.secret": "secret",
    "chat.url": "https://chat.example.test/T1",
}


def configure(directory, settings, files=None, age_s=0):
    """Append settings to a node's configuration, and write the files that they name."""
    config = directory / "node.toml"
    config.write_text(config.read_text() + settings)
    os.utime(config, (time.time() - age_s,) * 2)
    for name, content in (files or {}).items():
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).touch(0o600)
        (directory / name).write_text(content)


def issued(deployment, number=4):
    return tomllib.loads((deployment.directory / f"node-{number}/node.toml").read_text())


def test_settings_and_their_files_are_copied_but_the_identity_is_not(make_deployment):
    deployment = make_deployment()
    source, target = deployment.nodes[1].directory, deployment.directory / "node-4"
    configure(source, SHARED, FILES)

    result = deployment.issue("--node", NEW)

    config = issued(deployment)
    assert {section: config.get(section) for section in tomllib.loads(SHARED)} == tomllib.loads(SHARED)
    assert {name: ((target / name).read_text(), mode(target / name)) for name in FILES} == {
        name: (content, 0o600) for name, content in FILES.items()
    }
    assert "node-2/node.toml" in result.stdout + result.stderr
    assert (config["node"]["id"], config["cluster"]["initial"]) == (4, [])
    assert not config["cluster"].get("auto_bootstrap")
    assert (config["api"]["advertise"], config["peer"]["advertise"]) == ("localhost:7104", "localhost:7204")
    assert config["api"]["listen"].endswith(":7104") and config["peer"]["listen"].endswith(":7204")
    assert all(contents(target)[name] != contents(source)[name] for name in ("node.pem", "node-key.pem"))


def test_rotated_keys_come_from_the_ca_directory_and_not_from_the_other_node(make_deployment):
    deployment = make_deployment()
    configure(deployment.nodes[0].directory, SHARED, FILES)
    ca, names = deployment.directory / "ca", ["signing.pem", "operator.token", "audit.key", "ca.pem"]
    for name in names:
        (deployment.nodes[0].directory / name).write_text("outdated")

    deployment.issue("--node", NEW)

    assert all(
        (deployment.directory / "node-4" / name).read_text() == (ca / name).read_text() for name in names
    )


def test_the_source_is_the_latest_file_of_a_current_node(make_deployment):
    deployment = make_deployment()
    for node, age_s in zip(deployment.nodes, (300, 200, 100), strict=True):
        configure(node.directory, f"\n[limits]\nconnections = {node.id}00\n", age_s=age_s)

    deployment.issue("--node", NEW, "--replaces", 3)
    assert issued(deployment)["limits"] == {"connections": 300}

    configure(deployment.directory / "node-4", "", age_s=400)
    configure(deployment.nodes[2].directory, "")
    deployment.issue("--node", "5=localhost:7105")
    assert issued(deployment, 5)["limits"] == {"connections": 200}


def test_a_later_edit_of_a_node_without_the_settings_is_pointed_out(make_deployment):
    deployment = make_deployment()
    configure(deployment.nodes[0].directory, SHARED, FILES, age_s=100)
    configure(deployment.nodes[1].directory, "# A comment.\n")

    notes = deployment.issue("--node", NEW).stderr

    assert "node-1/node.toml differs" in notes and "node-3" not in notes, notes
    assert all(word in notes for word in ["webhooks", "oidc", "--from"]), notes


def test_equal_settings_get_no_note(make_deployment):
    deployment = make_deployment()
    for node in deployment.nodes:
        configure(node.directory, SHARED, FILES)

    assert "note" not in deployment.issue("--node", NEW).stderr


def test_a_misspelt_setting_is_pointed_out_before_the_node_starts(make_deployment):
    deployment = make_deployment()
    configure(deployment.nodes[0].directory, "\n[console]\nsesion_hours = 4\n")

    assert "sesion_hours" in deployment.issue("--node", NEW).stderr


def test_from_selects_a_file_elsewhere_and_an_absolute_path_is_kept(make_deployment, tmp_path):
    deployment = make_deployment()
    fetched = deployment.nodes[0].directory.rename(tmp_path / "fetched")
    absolute = tmp_path / "only-on-the-host/oidc.secret"
    configure(fetched, SHARED.replace('"oidc.secret"', f'"{absolute}"'), FILES, age_s=100)

    result = deployment.issue("--node", NEW, "--from", fetched / "node.toml")

    assert issued(deployment)["oidc"]["client_secret_file"] == str(absolute)
    assert str(absolute) in result.stdout + result.stderr
    assert (deployment.directory / "node-4/chat.url").read_text() == FILES["chat.url"]


@pytest.mark.parametrize("missing", ["chat.url", "absent.toml"])
def test_a_missing_file_changes_nothing(make_deployment, tmp_path, missing):
    deployment = make_deployment()
    configure(deployment.nodes[0].directory, SHARED, {name: FILES[name] for name in FILES.keys() - {missing}})
    before = contents(deployment.directory)
    source = ["--from", tmp_path / missing] if missing.endswith(".toml") else []

    result = deployment.issue("--node", NEW, *source, check=False)

    assert result.returncode in (1, 2) and missing in result.stderr, result.stderr
    assert contents(deployment.directory) == before and not (deployment.directory / "node-4").exists()


def test_a_path_outside_the_nodes_directory_overwrites_nothing(make_deployment, tmp_path):
    deployment = make_deployment()
    (tmp_path / "fetched").mkdir()
    fetched = deployment.nodes[0].directory.rename(tmp_path / "fetched/node")
    configure(fetched, SHARED.replace('"chat.url"', '"../chat.url"'), FILES | {"../chat.url": "fetched"})
    (deployment.directory / "chat.url").write_text("existing")

    result = deployment.issue("--node", NEW, "--from", fetched / "node.toml", check=False)

    assert (deployment.directory / "chat.url").read_text() == "existing"
    assert "chat.url" in result.stdout + result.stderr


@pytest.mark.matrix
def test_the_new_node_delivers_webhooks_while_it_leads(make_deployment, cleanup, tmp_path):
    deployment = make_deployment()
    pager = cleanup.enter_context(closing(Receiver("pager", tmp_path))).start()
    settings = '\n[[webhooks]]\nname = "pager"\nurl_file = "pager.url"\nsecret_file = "pager.secret"\n'
    for node in deployment.nodes:
        configure(node.directory, settings, {"pager.url": pager.url, "pager.secret": pager.secret})
    # On a busy machine, an election could take the leadership from the new node.
    patient = {"RINGFENCE_RAFT_ELECTION_MS": "1500"}
    profile = deployment.start(patient).create_tenant(tmp_path / "tenant")
    new = DeployedNode(deployment, 4)
    cleanup.callback(new.kill)
    deployment.issue("--node", new.argument)
    # The directory must work on another host, without the others beside it.
    new.directory = new.directory.rename(tmp_path / "host")
    new.env |= patient
    new.start()
    wait_until("the new node listens", lambda: new.get("/healthz").is_success)
    deployment.cli("cluster", "add", 4, new.peer_address)
    wait_until("node 4 leads", lambda: deployment.cli("cluster", "leader", 4, check=False).returncode == 0)

    deployment.api(profile, "admin").call("POST", "/v1/gateway/freeze", {"frozen": True, "reason": "drill 7"})

    assert pager.verify(pager.wait_accepted("drill 7"))
    assert "\nringfence_raft_leader 1\n" in new.get("/metrics").text
    health = deployment.api(deployment.client, "operator").call("GET", "/v1/cluster/health")
    assert "differing_settings" not in health
