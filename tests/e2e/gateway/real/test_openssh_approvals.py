"""An approver sees the host, account and command line, and exactly that command runs."""

import shlex
from contextlib import closing

import pytest

from ..http_support import CONFLICT, Agent, result
from .sshd import Sshd
from .support import holder

CLEAN = ("POST", "/web1/commands/clean", {"release": "r1"})


@pytest.fixture
def sshd(tmp_path):
    with closing(Sshd(tmp_path / "sshd")) as server:
        yield server.start()


def config(sshd, user="deploy", target="releases/{release}"):
    return f"""
        [upstreams.web1]
        mode = "explicit"
        url = "ssh://agent@127.0.0.1:{sshd.port}"
        auth = {{ type = "ssh_key", secret_file = "key" }}
        host_key = "{sshd.host_keys[0].public}"
        approval = "writes"
        free_form.resource = "hosts/web1"

        [upstreams.web1.commands.clean]
        argv = ["rm", "-rf", "{target}"]
        params.release = "string"
        resource = "hosts/web1/releases"
        user = "{user}"
    """


@pytest.fixture
def connect(sshd, make_gateway, tenant):
    run, files = holder(tenant, "hosts/web1/**"), {"key": sshd.client_key.private}
    return lambda **changes: Agent(tenant, make_gateway(config(sshd, **changes), files), run)


def test_named_command_is_shown_with_its_host_and_account(connect, cluster, tenant):
    # The command is never approved, and the server has no such account.
    agent = connect(user="root", target="/srv/releases/{release}")
    pending = agent.send(*CLEAN)
    view = agent.view(pending)
    assert view["summary"] == "Run `rm -rf /srv/releases/r1` as root on web1"
    assert (view["account"], view["command_line"]) == ("root", "rm -rf /srv/releases/r1")
    assert "127.0.0.1" in view["host"] and "request" not in view
    for args in (("show", agent.approval(pending)["id"]), ("list",)):
        shown = cluster.cli("approval", *args, token=tenant.approver.token).stdout
        assert view["summary"] in shown and view["host"] in shown


def test_shown_command_line_is_quoted_as_it_runs(connect):
    agent = connect()
    named = agent.view(agent.send("POST", "/web1/commands/clean", {"release": "r1 other"}))
    assert shlex.split(named["command_line"]) == ["rm", "-rf", "releases/r1 other"]
    free_form = agent.view(agent.send("POST", "/web1/exec", {"command": "uptime; id"}))
    assert free_form["account"] == "agent" and "uptime; id" in free_form["command_line"]


@pytest.mark.matrix_except("argv")
@pytest.mark.parametrize("change", [{"user": "agent"}, {"target": "releases"}], ids=["account", "argv"])
def test_approved_command_is_not_sent_after_its_configuration_changed(sshd, connect, change):
    release, original = sshd.home / "releases/r1", connect()
    original.approve(original.send("POST", "/web1/exec", {"command": "mkdir -p releases/r1"}, key="create"))
    original.send("POST", "/web1/exec", {"command": "mkdir -p releases/r1"}, key="create").raise_for_status()
    original.approve(original.send(*CLEAN, key="k"))
    assert result(connect(**change).send(*CLEAN, key="k")) == CONFLICT
    assert release.exists()
    assert result(original.send(*CLEAN, key="k")) == 200
    assert release.parent.exists() and not release.exists()
