"""`gateway add --replace` changes an upstream's credential, and nothing else."""

import pytest

from gateway.confine.account import CURL, plain
from gateway.credentials.plugin import Plugin, token, token_of
from harness import wait_until
from harness.gateway import Reply

from .project import SECRET

OLD = "canary-Ol7QxZp9kLm4Vw2RtReplaced"


def test_a_running_gateway_takes_the_new_credential_and_keeps_its_settings(newcomer, tmp_path):
    api, plugin = newcomer.api(), Plugin(tmp_path / "plugin", "aws")
    api.default = Reply(200, {})
    upstream = f"s3 {api.url} --global"
    newcomer.add(f"{upstream} --name own --username id --region eu-west-1 --record-earlier-states", OLD)
    before, rules = newcomer.upstreams["own"], newcomer.json("policy show")["rules"]

    newcomer.add(f"{upstream} --credential-process {plugin.program} --replace")
    after = newcomer.upstreams["own"]
    assert after == before | {"auth": after["auth"]} and after["record_earlier_states"]
    assert not [file for file, content in newcomer.files().items() if OLD.encode() in content]

    def uses_new_credential():
        newcomer.attempt(plain(f"{CURL} {api.url}/bucket/key"))
        return (api.requests[-1].path, token_of(api.requests[-1])) == ("/bucket/key", token(0))

    wait_until("the gateway has reloaded", uses_new_credential, 60)
    assert "/eu-west-1/" in api.requests[-1].headers["authorization"]
    assert newcomer.json("policy show")["rules"] == rules


def test_only_an_accepted_credential_for_the_same_upstream_replaces_one(project, api):
    other = project.api()
    project.add(f"stripe {api.url}")
    assert "--replace" in project.fail_to_add(f"stripe {api.url}", code=2)
    assert "rejected" in project.fail_to_add(f"stripe {api.url} --replace", OLD)

    for wrong in (f"stripe {other.url}", f"github {api.url} --name stripe", f"stripe {api.url} --name eu"):
        assert "no upstream" in project.fail_to_add(f"{wrong} --replace", code=2)
    assert not other.requests


@pytest.mark.matrix
def test_the_rest_of_the_file_keeps_its_bytes(project, api):
    project.add(f"git {api.url}/ann/app.git --username ann --offline", OLD)
    text = f"\ufeff# Ours.\n{project.config.read_text()}timeout_ms = 9000  # Slow.\n".replace("\n", "\r\n")
    project.config.write_bytes(text.encode())
    old = project.secret_file("code")

    project.add(f"git {api.url}/ann/other.git --replace --offline")
    new = project.secret_file("code")
    assert project.config.read_bytes().decode() == text.replace(old.name, new.name)
    assert new.read_text() == SECRET


@pytest.mark.matrix
def test_a_table_that_was_written_by_hand_keeps_its_own_secret_file(project, api):
    project.write("token", OLD)
    project.config.write_text(f"""listen = "127.0.0.1:0"
        [upstreams.billing]
        preset = "stripe"
        url = "{api.url}"
        [upstreams.billing.auth]
        type = "bearer"
        secret_file = "token"\n""")

    project.add(f"stripe {api.url} --replace")
    assert project.secret_file("billing").read_text() == SECRET
    assert project.run("cat token") == OLD and "is valid" in project.run("ringfence gateway check")


@pytest.mark.matrix
def test_the_starter_rules_are_installed_once(project, api):
    project.add(f"stripe {api.url}")
    project.add(f"stripe {api.url} --replace")
    cluster = project.up()
    assert project.json("policy show")["rules"]
    project.run("echo 'rules: []' | ringfence policy put - --if-match 1")
    cluster.stop()

    project.add(f"stripe {api.url} --replace")
    project.up()
    assert not project.json("policy show")["rules"]
