"""A linked worktree needs no option, and a command does not prune the worktrees that it cannot see."""

from dataclasses import replace

import pytest

from gateway.collisions.runner import finish, succeeded
from harness import wait_until

from .account import PAUSE, confined

pytestmark = pytest.mark.usefixtures("repository")


@pytest.fixture
def linked(account):
    """The user in a linked worktree beside the main checkout."""
    account.run("git worktree add -q ~/linked")
    return replace(account, directory=account.home / "linked")


def paused(account, script):
    """Start a confined script, and return a function that lets it run to its end."""
    process = account.start(confined(f"{PAUSE}; {script}"))
    wait_until("the command has started", lambda: "paused" in process.stderr)

    def resume():
        account.run("touch resume")
        succeeded(finish(process, 60))

    return resume


def locks(account):
    return [file.parent.name for file in account.directory.glob(".git/worktrees/*/locked")]


def test_ordinary_work_needs_no_option(account, linked):
    script = (
        "git switch -qc fix; touch new; git add new; git stash -q; git stash pop -q; git commit -qm second"
    )
    finished = linked.attempt(confined(f"{script}; git gc -q"))
    assert (finished.returncode, finished.stderr) == (0, "")
    assert account.run("git log -1 --format=%s fix") == "second"


@pytest.mark.matrix
def test_gc_works_beside_a_sibling(account, linked):
    account.run("git worktree add -q ~/sibling; cd ~/sibling; echo staged >new; git add new")
    linked.run(confined("git gc -q --prune=now"))
    assert account.run("git -C ~/sibling show :new") == "staged"


def test_the_main_checkout_stays_hidden_and_its_hooks_read_only(account, linked):
    account.run("touch private")
    linked.only_unconfined("cat ~/project/private || touch ~/project/.git/hooks/pre-commit")


@pytest.mark.matrix
def test_a_new_shared_setting_that_runs_a_command_is_reported(linked):
    assert "core.fsmonitor" in linked.attempt(confined("git config core.fsmonitor ./tool")).stderr


def test_a_copy_of_a_worktree_does_not_get_its_repository(account, linked):
    account.run("cp -r ~/linked ~/copy")
    replace(linked, directory=account.home / "copy").only_unconfined("cat ~/project/.git/HEAD")


@pytest.mark.matrix
def test_prune_in_a_linked_worktree_keeps_a_later_sibling(account, linked):
    resume = paused(linked, "git worktree prune")
    account.run("git worktree add -q ~/later; cd ~/later; touch new; git add new")
    resume()
    assert account.run("git -C ~/later status --short") == "A  new"


@pytest.mark.matrix
def test_prune_in_the_main_checkout_keeps_a_later_sibling(account):
    resume = paused(account, "git worktree prune")
    account.run("git worktree add -q --lock ~/own; git worktree add -q ~/later")
    wait_until("the sibling is locked", lambda: "later" in locks(account))
    resume()
    account.run("git -C ~/later status")
    assert locks(account) == ["own"]


@pytest.mark.matrix
def test_the_next_command_removes_the_lock_of_a_killed_one(account):
    process = account.start(f"exec {confined(PAUSE)}")
    wait_until("the command has started", lambda: "paused" in process.stderr)
    account.run("git worktree add -q ~/later")
    wait_until("the sibling is locked", lambda: account.run("cat .git/worktrees/later/locked || true"))
    process.kill()
    account.run(confined("true"))
    assert locks(account) == []


@pytest.mark.matrix
def test_a_command_can_remove_a_worktree_that_it_has_added(account):
    account.run(confined("git worktree add -q tree; git -C tree status; git worktree remove tree"))
    assert len(account.run("git worktree list").splitlines()) == 1
