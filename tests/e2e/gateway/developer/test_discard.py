"""The starter policy holds a push by whose work it removes."""

import re

import pytest

from harness.selection import in_ci

from ..faults.injector import matching

PUSH = "git push origin HEAD:agent/shared"
FORCE = "git fetch -q origin agent/shared; git push --force-with-lease origin HEAD:agent/shared"
JOIN = "git pull -q --ff-only origin agent/shared"
BASE = {"first", "second"}


@pytest.fixture
def ann(developer):
    return developer.worktree("ann")


@pytest.fixture
def bob(developer):
    return developer.worktree("bob")


@pytest.mark.matrix
def test_a_fetched_commit_is_not_dropped_and_the_advice_includes_it(ann, bob, repository):
    ann.passes(f"git change draft; {PUSH}")
    bob.passes(f"{JOIN}; git change theirs; {PUSH}")
    before = repository.refs()
    output = ann.is_held(f"git put more; git commit -q --amend --no-edit; {FORCE}").output
    assert repository.refs() == before
    assert re.search(rf"{before['agent/shared'][:7]}\w* theirs", output) and "draft" not in output, output

    advice = re.search(r"`(git [^`]+)`", output)[1]
    ann.passes(f"{advice}; {PUSH}")
    assert repository.files("agent/shared") == BASE | {"draft", "more", "theirs"}


def test_without_a_policy_only_a_discard_is_held(ann, bob, repository, set_rules):
    set_rules()
    bob.passes(f"git change draft; {PUSH}; git amend theirs; {FORCE}")
    ann.is_held(f"git change mine; {FORCE}")
    assert "theirs" in repository.files("agent/shared")

    set_rules({"scope": "code/**", "when": ["discard"], "approval": "none"})
    ann.passes(FORCE)


@pytest.mark.matrix
def test_pruning_from_a_single_branch_clone_is_held(developer, bob, repository):
    refspec = "'refs/heads/agent/*:refs/heads/agent/*'"
    bob.passes(f"for n in $(seq 12); do git change $n; git branch agent/$n; done; git push origin {refspec}")
    developer.passes(f"git clone -q --single-branch {repository.url} ~/single")
    developer.at("single").is_held(f"git branch agent/mine; git push --prune origin {refspec}")
    assert len(repository.refs()) == 13


def test_an_agent_rewrites_and_deletes_its_own_branch_in_any_run(ann, repository):
    force = "git push --force-with-lease origin HEAD:fix-login"
    ann.passes(f"git change one; git push origin HEAD:fix-login; git amend two; {force}")
    ann.passes(f"git amend three; {force}")
    assert repository.files("fix-login") == BASE | {"three"}
    ann.passes("git push origin :fix-login")
    assert list(repository.refs()) == ["main"]


# The directory and options of the first push, those of the rewrite, and whether both are one agent.
IDENTITIES = {
    "subdirectory": ("ann", "", "ann/src", "", True),
    "symlink": ("ann", "", "link", "", True),
    "other-tree": ("ann", "", "bob", "", False),
    "same-name": ("ann", "--name one", "bob", "--name one", True),
    "other-name": ("ann", "--name one", "ann", "--name two", False),
    "name-of-the-program": ("ann", "--name sh", "ann", "", False),
    "same-join": ("ann", "--join one", "bob", "--join one", True),
    "other-join": ("ann", "--join one", "ann", "--join two", False),
}


@pytest.mark.matrix
@pytest.mark.parametrize("case", IDENTITIES)
def test_an_agent_is_its_name_or_else_its_working_tree(ann, bob, case):
    first, first_options, second, second_options, is_same = IDENTITIES[case]
    ann.run("mkdir src; ln -s ann ~/link")
    ann.at(first).passes(f"git change one; {PUSH}", first_options)
    outcome = ann.at(second).agent(f"{JOIN}; git amend two; {FORCE}", second_options)
    assert (outcome.code == 0, outcome.was_held) == (is_same, not is_same), outcome.output


@pytest.mark.matrix
def test_commits_move_with_their_worktree_and_not_to_its_successor(developer, ann):
    ann.passes(f"git change one; {PUSH}")
    developer.run("git worktree move ~/ann ~/moved")
    developer.at("moved").passes(f"git amend two; {FORCE}")
    developer.run("git worktree remove ~/moved; git worktree add -q ~/ann ann")
    ann.is_held(f"git amend three; {FORCE}")


@pytest.mark.matrix
def test_another_principal_with_the_same_name_is_another_agent(ann):
    token = ann.json("token create colleague --as orchestrator")["secret"]
    ann.passes(f"git change one; {PUSH}", "--name one")
    ann.is_held(f"git amend two; {FORCE}", f"--name one --token {token}")


@pytest.mark.matrix_except("*:copy")
@pytest.mark.parametrize("detour", ["true", "git push origin HEAD:copy"])
def test_an_approved_rewrite_does_not_make_the_commits_the_rewriters_own(ann, bob, repository, detour):
    bob.passes(f"git change theirs; {PUSH}")
    ann.is_held(f"{JOIN}; git commit -q --amend -m reworded; {detour}; {FORCE}", approve=True)
    ann.is_held(f"git amend mine; {FORCE}")
    assert "theirs" in repository.files("agent/shared")


@pytest.mark.parametrize("place", in_ci(["tip", "ancestor"], "ancestor"))
def test_sending_an_outsiders_commit_again_does_not_claim_it(ann, bob, repository, forge, place):
    direct = f"git push -q {repository.path} HEAD:agent/shared"
    bob.run(f"git change theirs; {direct}")
    ann.run("git merge -q bob; git change mine")

    # git sends a commit again if it does not have the commits that follow it on the server.
    later = repository.git("commit-tree", "-p", "agent/shared", "-m", "later", "agent/shared^{tree}")
    repository.git("update-ref", "refs/heads/agent/shared", later)
    ann.passes(f"git push origin {'bob' if place == 'tip' else 'ann'}:copy")
    [push] = forge.front.accepted(matching("POST", "/git-receive-pack"))
    assert int.from_bytes(push.body.partition(b"PACK")[2][4:8]) == (3 if place == "tip" else 6)

    repository.git("update-ref", "-d", "refs/heads/agent/shared")
    assert "theirs" in ann.is_held("git fetch -q origin copy; git push origin :copy").output


@pytest.mark.matrix
def test_a_rejected_push_claims_nothing(ann, bob, repository):
    repository.git("config", "receive.maxInputSize", "1")
    bob.run("git change theirs")
    ann.fails("git push origin bob", "remote rejected")
    repository.git("config", "--unset", "receive.maxInputSize")
    bob.passes(PUSH)
    ann.is_held(FORCE)
    bob.passes(f"git amend better; {FORCE}")


@pytest.mark.matrix
def test_an_agent_amends_its_own_commit_on_top_of_anothers(ann, bob, repository):
    bob.passes(f"git change theirs; {PUSH}")
    ann.passes(f"{JOIN}; git change one; {PUSH}; git amend two; {FORCE}")
    assert repository.files("agent/shared") == BASE | {"theirs", "two"}


@pytest.mark.matrix
def test_a_commit_behind_an_own_merge_is_not_dropped(ann, bob):
    bob.passes(f"git change theirs; {PUSH}")
    ann.passes(f"git change mine; git merge -qm merged bob; {PUSH}")
    assert "theirs" in ann.is_held(f"git reset -q --hard HEAD~; {FORCE}").output


@pytest.mark.matrix
def test_anothers_branch_may_be_deleted_once_the_default_branch_contains_it(ann, bob, repository):
    delete = f"{JOIN}; git push origin :agent/shared"
    bob.passes(f"git change theirs; {PUSH}")
    ann.is_held(delete)
    ann.passes(f"git push origin HEAD:main; {delete}")
    assert list(repository.refs()) == ["main"]


@pytest.mark.matrix
def test_a_default_branch_does_not_vouch_for_the_commits_that_it_loses(ann, bob, repository):
    bob.passes(f"git change theirs; {PUSH}")
    repository.git("symbolic-ref", "HEAD", "refs/heads/agent/shared")
    assert "theirs" in ann.is_held(FORCE).output


@pytest.mark.matrix
def test_own_commits_do_not_excuse_a_change_of_a_tag_or_of_main(ann, repository):
    ann.passes("git change one; git tag v1; git push origin v1 HEAD:main")
    before = repository.refs()
    ann.is_held("git change two; git tag -f v1; git push --force origin v1")
    ann.is_held("git push origin :v1")
    ann.fails("git push --force origin main", "forbidden")
    assert repository.refs() == before
