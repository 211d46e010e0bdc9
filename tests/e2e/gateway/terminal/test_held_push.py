"""git itself shows that its push waits, because an agent sees only the output of its tools."""

import random
from contextlib import closing

import pytest

from harness import wait_until
from harness.selection import first_in_ci

from ..presets.exec_support import approve, deny, output, pending_approval
from ..presets.git_servers import ENV, GIT, HOST, OWNER, HttpBackend
from ..real.support import run_client


@pytest.fixture
def server(tmp_path):
    with closing(HttpBackend(tmp_path / "server")) as server:
        server.create("app")
        yield server


@pytest.fixture
def push(server, make_gateway, launch, tenant, tmp_path):
    """Start a push, and wait until git has printed the link. git's messages go to standard output."""
    config = f"""
        [upstreams.code]
        preset = "git"
        url = "{server.url}"
        hosts = ["{HOST}"]
        auth = {{ type = "basic", username = "{OWNER}", secret_file = "secret" }}"""
    gateway = make_gateway(config, {"secret": server.password})
    tenant.set_rules({"scope": "code/**", "actions": ["push"], "approval": "per_operation"})

    def start(options="", size=10):
        (home := tmp_path / "work").mkdir()
        (home / "file").write_bytes(random.Random(1).randbytes(size))
        commit = "git init -qb main && git add file && git commit -qm first"
        script = f"{commit} && git push {options} https://{HOST}/{OWNER}/app.git main 2>&1"
        process = launch(gateway, ["sh", "-c", script], home=home, env=ENV)
        link = f"/ui/approvals/{pending_approval(tenant)['id']}"
        wait_until("git prints the link", lambda: link in process.stdout, 30)
        assert process.running and "remote: " in process.stdout and not has_main(server)
        return process

    return start


def has_main(server):
    return run_client(server.root, GIT, "-C", f"{OWNER}/app.git", "show-ref", "main").returncode == 0


# Above 1 MiB, git sends a probe and then a chunked body.
@pytest.mark.parametrize(("options", "size"), first_in_ci(("", 2_000_000), ("--quiet", 10), ("--atomic", 10)))
def test_an_approved_push_lands(push, server, tenant, options, size):
    process = push(options, size)
    approve(tenant, pending_approval(tenant))
    assert output(process).count("waiting for approval") == 1 and has_main(server)


def test_a_denied_push_fails_with_the_reason(push, server, tenant):
    process = push()
    deny(tenant, pending_approval(tenant), "change freeze")
    assert "[remote rejected]" in output(process, 1) and "change freeze" in process.stdout
    assert not has_main(server)


@pytest.mark.matrix
def test_the_server_s_rejection_of_an_approved_push_is_shown(push, server, tenant):
    process, message = push(), server.protect_main("app")
    approve(tenant, pending_approval(tenant))
    assert message in output(process, 1) and not has_main(server)


@pytest.mark.matrix
def test_an_http_error_after_the_approval_fails_the_push(push, server, tenant):
    process = push()
    (server.root / OWNER / "app.git").rename(server.root / OWNER / "moved.git")
    approve(tenant, pending_approval(tenant))
    assert "404" in output(process, 1) and "Everything up-to-date" not in process.stdout
