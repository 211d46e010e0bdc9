"""Commits through mcp-server-git. A hook holds a commit, so that a host times out."""

import os
import signal

import pytest

from harness import holds_for, wait_until

from ...presets.github_stripe_support import operations
from .hosts import CLIENTS, TIMEOUT_CODES, TRANSPORTS, CallError, Endpoint, rejection


@pytest.fixture
def config(draft, repository):
    return draft("repo", repository.command)


def time_out(host, repository, arguments):
    """Call `git_commit`, and give up while the server is still working on it."""
    repository.hold()
    with pytest.raises(CallError) as error:
        host.call("git_commit", arguments, timeout_s=2)
    assert error.value.code in TIMEOUT_CODES
    repository.wait_held()


def states(tenant):
    return [state for _, _, state in operations(tenant)]


@pytest.mark.matrix
def test_add_and_commit(make_gateway, config, agent, tenant, repository):
    host = agent(make_gateway(config), "repo", "typescript2-new", "stdio")
    (repository.directory / "plan.txt").write_text("first\n")
    assert "plan.txt" in host.succeed("git_status", **repository.arguments())
    host.succeed("git_add", **repository.arguments(files=["plan.txt"]))
    assert "+first" in host.succeed("git_diff_staged", **repository.arguments())
    committed = host.succeed("git_commit", **repository.arguments(message="Add the plan"))
    assert repository.git("rev-parse", "HEAD").strip() in committed
    assert (repository.commits(), repository.git("show", "HEAD:plan.txt")) == (["Add the plan"], "first\n")
    assert operations(tenant) == [("repo/all", tool, "succeeded") for tool in ("git_add", "git_commit")]


@pytest.mark.matrix
def test_a_commit_is_rejected_if_another_agent_staged_a_file_after_the_review(
    make_gateway, config, agent, repository
):
    gateway = make_gateway(config)
    reviewer, other = agent(gateway, "repo"), agent(gateway, "repo")
    (repository.directory / "theirs.txt").write_text("unreviewed\n")
    assert "unreviewed" not in reviewer.succeed("git_diff_staged", **repository.arguments())
    other.succeed("git_add", **repository.arguments(files=["theirs.txt"]))
    assert rejection(reviewer.call("git_commit", repository.arguments(message="Mine"))) == "stale_version"
    assert repository.commits() == []
    assert "unreviewed" in reviewer.succeed("git_diff_staged", **repository.arguments())
    reviewer.succeed("git_commit", **repository.arguments(message="Both"))
    assert repository.commits() == ["Both"]


@pytest.mark.matrix
@pytest.mark.parametrize("client", CLIENTS)
def test_a_direct_call_that_is_repeated_after_a_timeout_commits_twice(connect, repository, client):
    host, arguments = connect(Endpoint(command=repository.command), client), repository.arguments(message="A")
    host.tools()
    time_out(host, repository, arguments)
    repository.release()
    wait_until("the hook has ended", lambda: repository.git("diff", "--cached"))
    host.succeed("git_commit", **arguments)
    assert repository.commits() == ["A", "A"]


@pytest.mark.matrix
@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("client", CLIENTS)
def test_a_call_that_is_repeated_after_a_timeout_commits_once(
    make_gateway, config, agent, tenant, repository, background, client, transport
):
    host = agent(make_gateway(config), "repo", client, transport)
    host.tools()

    early = repository.arguments(message="Repeated while it runs")
    time_out(host, repository, early)
    repeated = background.submit(host.succeed, "git_commit", **early)
    holds_for("the repeated call waits", lambda: not repeated.done(), 0.5)
    repository.release()
    assert repeated.result().endswith(repository.git("rev-parse", "HEAD").strip())
    assert repository.commits() == [early["message"]]

    late = repository.arguments(message="Repeated after it ended")
    time_out(host, repository, late)
    holds_for("the cancellation does not end the write", lambda: len(set(states(tenant))) == 2, 0.5)
    repository.release()
    wait_until("the write has ended", lambda: states(tenant) == ["succeeded"] * 2)
    assert host.succeed("git_commit", **late).endswith(repository.git("rev-parse", "HEAD").strip())
    assert repository.commits() == [early["message"], late["message"]]

    # The host has now received the result, so the same call is a new write.
    host.succeed("git_commit", **late)
    assert repository.commits() == [early["message"], late["message"], late["message"]]


@pytest.mark.matrix
def test_a_server_that_is_killed_in_a_call_is_restarted_and_not_sent_the_call_again(
    make_gateway, config, agent, tenant, repository, background
):
    host, arguments = agent(make_gateway(config), "repo"), repository.arguments(message="A")
    repository.hold()
    call = background.submit(host.call, "git_commit", arguments)
    os.kill(repository.wait_held(), signal.SIGKILL)
    assert rejection(call.result()) == "outcome_unknown"
    repository.release()
    # The gateway may have ended the hook too. Without a staged change, a second call could not commit.
    (repository.directory / "plan.txt").write_text("first\n")
    wait_until("the server responds", lambda: not host.call("git_log", repository.arguments()).get("isError"))
    repository.git("add", "plan.txt")
    assert rejection(host.call("git_commit", arguments)) == "outcome_unknown"
    assert (repository.commits(), states(tenant)) == (["A"], ["unknown"])
