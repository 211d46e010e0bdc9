"""`doctor` checks the gateway and its upstreams' tokens."""

import pytest

from harness import reserve_port


def findings(account, level, code):
    """Return the lines of one level about the gateway."""
    finished = account.attempt("ringfence doctor")
    assert finished.returncode == code, finished.stdout + finished.stderr
    lines = finished.stdout.lower().splitlines()
    return [line for line in lines if level in line and ("gateway" in line or "upstream" in line)]


def test_a_token_that_the_upstream_rejects_fails(shared_user, git_server, monkeypatch):
    assert not findings(shared_user, "warn", 0)
    monkeypatch.setattr(git_server, "password", "rotated")
    [line] = findings(shared_user, "fail", 1)
    assert "code" in line and "canary" not in line


def test_an_unreachable_gateway_fails(shared_user):
    url = f"http://127.0.0.1:{reserve_port()}"
    [line] = findings(shared_user.with_env(RINGFENCE_GATEWAY_URL=url), "fail", 1)
    assert url in line


@pytest.mark.matrix
def test_a_cluster_without_a_gateway_gets_no_warning_about_one(project):
    project.up()
    assert not findings(project, "warn", 0)
