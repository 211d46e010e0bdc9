"""A fast-forward is recognized in any pack, and with servers that restrict the gateway's queries."""

import pytest

from ..faults.injector import error, matching

is_query = matching("POST", "/git-upload-pack")
# The second pack is empty, so only the server can show that the push is a fast-forward.
FAST_FORWARD = "git change third; git push origin main:topic; git push origin main"


def test_a_thin_pack_is_traced(developer, repository, forge):
    # git stores a commit as a delta of a longer one with a similar message, and reuses that delta in a push.
    developer.run(f"""
        git commit -q --allow-empty -m "$(seq 600)"; git push -q {repository.path} main
        git clone -q --bare {repository.path} ~/bare; cd ~/bare; git worktree add -q ~/tree main
        cd ~/tree; git commit -q --allow-empty -m "$(seq 500)"; git -C ~/bare gc -q""")
    tree, base = developer.at("tree"), repository.refs()["main"]
    tree.passes(f"git push {repository.url} main")
    [push] = forge.front.accepted(matching("POST", "/git-receive-pack"))
    assert bytes.fromhex(base) in push.body, "the pack is not thin"

    tree.run('git commit -q --amend --allow-empty -m "$(seq 400)"; git -C ~/bare gc -q')
    tree.fails(f"git push --force {repository.url} main", "forbidden")


@pytest.mark.matrix
def test_the_queries_suit_a_server_that_requires_multi_ack_and_gits_user_agent(developer, repository, forge):
    forge.front.inject(error(400), lambda it: is_query(it) and b"multi_ack" not in it.body, times=100)
    forge.front.inject(error(404), lambda it: not it.headers["user-agent"].startswith("git/"), times=100)
    developer.passes(FAST_FORWARD)
    assert "third" in repository.files("main") and forge.front.accepted(is_query)


@pytest.mark.matrix
@pytest.mark.parametrize("status", [400, 403])
def test_a_refused_query_is_reported_as_that(developer, repository, forge, status):
    forge.front.inject(error(status), is_query, times=100)
    reason = f"refused the gateway's query of its history (status {status})"
    developer.fails(FAST_FORWARD, reason)
    assert reason in developer.is_held("git push origin :topic").output
    assert "third" in repository.files("topic") - repository.files("main")


@pytest.mark.matrix
def test_a_query_that_fails_for_a_while_asks_for_a_retry(developer, forge):
    forge.front.inject(error(500), is_query, times=100)
    assert "500" in developer.fails("git change third; git push", "retry the request").output
    forge.front.reset()
    developer.passes("git push")
