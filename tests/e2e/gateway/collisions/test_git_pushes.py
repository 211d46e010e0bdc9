"""Pushes whose old commit the run has not fetched, so that the gateway has to read their packs."""

import random
import re
import shutil

import pytest

from harness import Api
from harness.selection import in_ci

from ..real.test_large_bodies import GIB, MIB, memory_mib
from .actors import assert_stale
from .git_testbed import CLONE, Repository
from .rows import Case
from .runner import RIVAL, finish, succeeded

# Each script adds commits to the current branch.
HISTORIES = {
    "one commit": "git change mine",
    "empty pack": "git change mine; git push origin HEAD:staging",
    "partly pushed": "git change early; git push origin HEAD:staging; git change mine",
    "merge": """
        git branch side; git reset --hard origin/topic; git change mine; git merge --no-edit side""",
    # Similar long messages make git store commits as deltas, and a push reuses those.
    "deltified commits": """
        for n in $(seq 30); do git commit -q --allow-empty -m "step $n" -m "$(seq 500)"; done
        git repack -adf
        git verify-pack -v .git/objects/pack/*.idx | awk '$2 == "commit" && NF == 7' | grep -q .""",
    "thin pack": """
        seq 5000 >long; git add long; git commit -m long; git push origin HEAD:staging
        seq 5001 >long; git commit -am longer""",
    "chunked request": "head -c 3000000 /dev/urandom >noise; git add noise; git change mine",
}
CORRUPTIONS = {
    "truncated": lambda pack: pack[:40],
    "short header": lambda pack: pack[:6],
    "no signature": lambda pack: b"JUNK" + pack[4:],
    "unknown version": lambda pack: pack[:7] + b"\x09" + pack[8:],
    "unknown object type": lambda pack: pack[:12] + b"\xd0" + pack[13:],
    "invalid compression": lambda pack: pack[:16] + b"\xff" * 64 + pack[80:],
    "endless size": lambda pack: pack[:12] + b"\x9f" + b"\xff" * 64,
}


def fall_behind(repository, options=""):
    repository.agent.run(f"{CLONE} {options}")
    repository.rival_pushes()
    return repository


def pull_without_gateway(repository):
    repository.agent.run(f"git -C work pull --ff-only {repository.path} main")


def assert_fast_forwards(repository, script):
    pull_without_gateway(repository)
    finished = repository.agent.attempt(f"cd work; {script}; git push origin main; git rev-parse HEAD")
    assert succeeded(finished).split()[-1] == repository.inspect("rev-parse", "main")
    assert "ringfence: " not in finished.stderr
    assert "theirs" in repository.history()


@pytest.mark.matrix
@pytest.mark.parametrize("case", [Case.RUN, Case.OUTSIDE])
@pytest.mark.parametrize("history", HISTORIES)
def test_a_fast_forward_from_an_unfetched_commit_passes(request, history, case):
    assert_fast_forwards(fall_behind(Repository(request, case)), HISTORIES[history])


@pytest.mark.matrix
@pytest.mark.parametrize("history", HISTORIES)
def test_the_same_history_without_the_unfetched_commit_is_rejected(request, history):
    repository = fall_behind(Repository(request))
    assert_stale(repository.agent.attempt(f"cd work; {HISTORIES[history]}; git push --force"), RIVAL)
    assert "theirs" in repository.history()


@pytest.mark.matrix
@pytest.mark.parametrize("history", ["one commit", "empty pack"])
@pytest.mark.parametrize(
    ("object_format", "options"), [("sha1", "--depth=1"), ("sha256", "")], ids=["shallow", "SHA-256"]
)
def test_other_kinds_of_clone_are_checked(request, object_format, options, history):
    repository = fall_behind(Repository(request, object_format=object_format), options)
    assert_stale(repository.agent.attempt("git -C work push --force"), RIVAL)
    assert_fast_forwards(repository, HISTORIES[history])


@pytest.mark.matrix
def test_a_push_over_a_fetched_or_pushed_commit_costs_no_request(request):
    repository = Repository(request)
    repository.agent.run(f"""
        {CLONE}; cd work; git change mine; git push
        git commit --amend -m amended; git push --force; git push origin :topic""")
    assert (repository.history()[0], repository.own_requests()) == ("amended", 0)


@pytest.mark.matrix
@pytest.mark.parametrize("option", ["--force", "--force-with-lease"])
def test_a_new_run_rewrites_what_an_earlier_run_pushed(request, option):
    repository = Repository(request)
    repository.agent.run(f"{CLONE}; cd work; git change mine; git push origin main main:topic")
    repository.restart_agent()
    finished = repository.agent.attempt(
        f"cd work; git commit --amend -m amended; git push {option}; git push origin :topic"
    )
    succeeded(finished)
    assert "ringfence: " not in finished.stderr
    assert (repository.history(), repository.history("topic")) == (["amended", "second", "first"], [])


@pytest.mark.matrix
@pytest.mark.parametrize("protocol", [2, 0])
def test_the_named_fetch_clears_a_rejection_if_the_clone_already_has_the_commits(request, protocol):
    repository = fall_behind(Repository(request, protocol=protocol))
    repository.agent.run(
        f"cd work; git fetch {repository.path} main:refs/remotes/origin/main; git change mine"
    )
    push = "git -C work push --force"
    assert_stale(repository.agent.attempt(push), RIVAL)
    repository.read_again(assert_stale(repository.agent.attempt(push), RIVAL))
    repository.agent.run(push)
    assert repository.history() == ["mine", "second", "first"]


@pytest.mark.parametrize("corruption", in_ci(CORRUPTIONS, "truncated"))
def test_a_malformed_pack_is_explained_and_not_sent(request, corruption):
    repository = fall_behind(Repository(request))
    pull_without_gateway(repository)
    agent, sent = repository.agent, repository.writes_sent()
    old, new = agent.run(r"""
        cd work; git change mine; git rev-parse HEAD~ HEAD
        printf 'HEAD\n^HEAD~\n' | git pack-objects --revs --stdout >../pack""").split()

    def push(pack):
        command = f"{old} {new} refs/heads/main\0report-status".encode()
        body = b"%04x%b0000%b" % (len(command) + 4, command, pack)
        run, path = (
            Api(repository.tenant.cluster.urls, agent.token),
            f"/code/{repository.name}/git-receive-pack",
        )
        headers = {"Content-Type": "application/x-git-receive-pack-request"}
        return repository.gateway.request(run, "POST", path, body, key="", headers=headers).text

    pack = (agent.home / "pack").read_bytes()
    error = push(CORRUPTIONS[corruption](pack))
    assert repository.writes_sent() == sent
    assert re.search(r"\bpack\b", error) and "malformed" in error, error
    assert "ok refs/heads/main" in push(pack)


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_a_push_of_a_gibibyte_needs_under_100_mib(request, cleanup):
    repository = fall_behind(Repository(request))
    pull_without_gateway(repository)
    work = repository.agent.home / "work"
    for directory in (work, repository.path):
        cleanup.callback(shutil.rmtree, directory, ignore_errors=True)
    with (work / "large").open("wb") as file:
        file.writelines(random.randbytes(MIB) for _ in range(GIB // MIB))
    repository.inspect("config", "receive.unpackLimit", "1")
    print(f"before: {memory_mib(repository.gateway.process)}")
    script = "cd work; git config core.compression 0; git add large; git change mine; git push"
    succeeded(finish(repository.agent.start(script), 1500))
    print(f"after: {memory_mib(repository.gateway.process)}")
    assert repository.inspect("cat-file", "-s", "main:large") == str(GIB)
    assert memory_mib(repository.gateway.process)["VmHWM"] < 100
