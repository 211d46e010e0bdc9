"""An undo moves each ref back to the commit that its push named."""

import pytest

from ..collisions.git_testbed import CONFIG
from ..collisions.runner import succeeded
from ..effects.support import install_starter_policy
from ..presets.exec_support import output
from ..presets.git_servers import ENV, GIT, HOST, OWNER
from ..real.support import run_client
from .behaviours import EveryStore
from .stores import Branches


@pytest.fixture
def store(cleanup, tmp_path):
    return Branches(cleanup, tmp_path)


class TestBranches(EveryStore):
    pass


def git(store, *args):
    return succeeded(run_client(store.directory, GIT, *args, **ENV))


def reject_pushes(store, branch):
    hook = store.directory / "hooks/update"
    hook.parent.mkdir(exist_ok=True)
    hook.write_text(f'#!/bin/sh\n[ "$1" != refs/heads/{branch} ]\n')
    hook.chmod(0o755)
    return hook


@pytest.fixture
def pushed(make_site, store, launch, tmp_path):
    """Run a script in a clone under `exec`. Return the site and the ended run."""
    site = make_site(store, options=f'hosts = ["{HOST}"]')
    (tmp_path / "home").mkdir()
    (tmp_path / "home/.gitconfig").write_text(CONFIG)

    def push(script):
        script = f"[ -d app ] || git clone -q https://{HOST}/{OWNER}/app.git; cd app; {script}"
        with site.run() as run:
            output(launch(site.gateway, ["sh", "-ec", script], token=run.api.token, env=ENV))
        return site, run.id

    return push


@pytest.mark.matrix
def test_one_push_of_several_branches_and_tags_is_undone(pushed, store, tenant, tmp_path):
    store.set(forced="old", deleted="old")
    git(store, "tag", "-m", "v1", "v1", "main")
    before = git(store, "show-ref")
    site, bad = pushed(
        "git change bad; git tag -fm moved v1; git tag v2;"
        "git push -f origin HEAD:forced :deleted HEAD:refs/heads/Fix/a+b v1 v2"
    )
    install_starter_policy(tenant, "git", tmp_path)
    undo = site.apply(bad)
    assert len(undo.applied) == 5 and "warning" not in undo.text
    assert git(store, "show-ref") == before


@pytest.mark.matrix
def test_a_protected_main_gets_a_revert_command_that_works(pushed, store, tenant):
    tenant.set_rules({"scope": f"{store.prefix}/main", "when": ["force", "delete"], "deny": True})
    site, bad = pushed("git change a; git push; git change b; git push origin main main:topic")
    tip = store.commit("main")
    undo = site.apply(bad, code=1)
    assert undo.verdicts == {"main": "irreversible", "topic": "delete"} and store.commit("main") == tip
    command = undo.planned["main"]["command"]
    assert command.startswith("git revert ") and command in output(site.cli("run", "undo", bad))
    pushed(f"{command}; git push")
    assert git(store, "ls-tree", "main") == ""


@pytest.mark.matrix
def test_a_commit_that_the_server_has_pruned_is_reported(site, store):
    store.set(a="old")
    bad = site.ran(a=None, b="bad")
    git(store, "prune", "--expire=now")
    undo = site.apply(bad, code=1)
    assert not undo.is_back("a") and undo.is_back("b")
    assert store.values("a", "b") == [None, None]


@pytest.mark.matrix
def test_only_the_accepted_refs_of_a_push_are_undone(pushed, store):
    hook = reject_pushes(store, "main")
    site, bad = pushed("git change a; ! git push origin main main:topic")
    hook.unlink()
    # Another writer now makes the very change that the server denied to the run.
    git(store, "branch", "-f", "main", "topic")
    theirs = store.commit("main")
    site.start_undo(bad, "--apply").wait()
    assert store.commit("main") == theirs and "topic" not in git(store, "show-ref")


@pytest.mark.matrix
def test_the_command_for_a_forced_push_brings_the_dropped_files_back(pushed, store, tenant):
    pushed("git change good; git push")
    site, bad = pushed("git reset --hard HEAD~; git change bad; git push -f")
    tenant.set_rules({"scope": f"{store.prefix}/main", "when": ["force"], "deny": True})
    item = site.plan(bad).planned["main"]
    assert item["verdict"] == "irreversible"
    pushed(f"git clone -q $(git config remote.origin.url) ../new; cd ../new; {item['command']}; git push")
    assert git(store, "ls-tree", "--name-only", "main") == "good\n"


@pytest.mark.matrix
@pytest.mark.parametrize(("old", "new"), [("fix", "fix/login"), ("fix/login", "fix")])
def test_a_renamed_branch_gets_its_name_back(pushed, store, old, new):
    store.set(**{old: "work"})
    before = git(store, "show-ref")
    site, bad = pushed(
        f"git checkout -q {old}; git push origin :{old}; git push origin HEAD:refs/heads/{new}"
    )
    assert site.apply(bad, "--scope", f"{store.prefix}/{new}", code=1).held
    site.apply(bad)
    assert git(store, "show-ref") == before


@pytest.mark.matrix
def test_a_renamed_branch_stays_if_the_server_rejects_its_old_name(pushed, store):
    store.set(old="work")
    site, bad = pushed("git checkout -q old; git push origin :old; git push origin old:new")
    reject_pushes(store, "old")
    assert site.apply(bad, code=1).outcomes == {"old": "failed", "new": "skipped"}
    assert store.read("new") == "work"


@pytest.mark.matrix
def test_a_branch_that_the_server_protects_gets_a_command_that_reverts_a_merge(pushed, store):
    pushed("git change a; git branch side; echo good >a; git commit -qam good; git push")
    site, bad = pushed(
        "git checkout -q side; echo bad >a; git commit -qam bad;"
        "git checkout -q main; git merge --no-edit -X theirs side; git push"
    )
    git(store, "config", "receive.denyNonFastForwards", "true")
    command = site.apply(bad, code=1).applied["main"]["command"]
    assert command in output(site.cli("run", "undo", bad, "--apply"), 1)

    pushed(f"git change later; {command}; git push")
    assert git(store, "show", "main:a", "main:later") == "good\nlater\n"


def test_no_command_reverts_a_push_between_two_of_the_run_s(site, store):
    store.set(topic="old")
    with site.run() as bad:
        bad.set(main="bad", topic="bad")
        store.set(main="theirs", topic="theirs")
        bad.set(main="worse")
    planned = site.plan(bad.id).planned
    assert "command" not in planned["main"] and "command" in planned["topic"]
