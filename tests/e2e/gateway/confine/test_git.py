"""Git works, but the command cannot silently leave code for it to run later."""

import pytest

from harness.selection import first_in_ci

from .account import both_users, confined

WARNING = "warning: review this before you use git"

pytestmark = pytest.mark.usefixtures("repository")


def test_ordinary_work_has_the_identity_of_the_user_and_gets_no_warning(account):
    account.run("git init --bare ~/remote.git")
    script = """
        git switch -qc fix; touch new; git add new; git commit -qm second; git worktree add -q tree
        git remote add origin ~/remote.git; git push -qu origin fix"""
    finished = account.attempt(confined(script, "--write ~/remote.git"))
    assert (finished.returncode, finished.stderr) == (0, "")
    assert (
        account.run("git log -1 --format='%s %an %ae' @{upstream}") == "second Zoë Example zoe@example.test"
    )


@both_users
@pytest.mark.parametrize(
    ("prepare", "probe"),
    first_in_ci(
        ("true", "touch .git/hooks/pre-commit || mv .git/hooks moved || mv .git moved"),
        ("rm -rf .git/hooks", "mkdir -p .git/hooks; touch .git/hooks/pre-commit"),
        ("mkdir own; git config core.hooksPath own", "touch own/pre-commit"),
        ("git init child", "touch child/.git/hooks/pre-commit"),
    ),
)
def test_hooks_are_read_only(account, prepare, probe):
    account.run(prepare)
    account.only_unconfined(probe)


@pytest.mark.parametrize(
    "name",
    first_in_ci("core.fsmonitor", "core.hookspath", "core.sshcommand", "filter.a.clean", "include.path"),
)
def test_only_a_new_setting_that_runs_a_command_is_reported(account, name):
    account.run("git config core.editor vi")
    finished = account.attempt(confined(f"git config pull.rebase true; git config {name} ./tool; exit 7"))
    [line] = finished.stderr.splitlines()
    assert finished.returncode == 7 and WARNING in line and f'{name} = "./tool"' in line


def test_a_hook_in_a_new_repository_is_reported(account):
    finished = account.attempt(confined("git init -qb main child; touch child/.git/hooks/pre-commit"))
    assert WARNING in finished.stderr and "child/.git/hooks/pre-commit" in finished.stderr


@pytest.mark.matrix
def test_a_note_names_the_option_that_reveals_the_repository(account):
    note = account.attempt(f"mkdir part; cd part; {confined('true')}").stderr
    account.run(
        f"cd part; {confined('git commit --allow-empty -m second', note.partition(', add ')[2].strip())}"
    )


@pytest.mark.matrix
def test_git_keeps_other_worktrees_and_the_global_ignore_file(account):
    account.run("git worktree add -q ~/other; mkdir -p ~/.config/git; echo .env >~/.config/git/ignore")
    account.run("touch .env new ~/other/private")
    assert account.run(confined("git worktree prune; git add -An; ls ~/other")) == "add 'new'"
    account.run("git -C ~/other status")


@pytest.mark.matrix
def test_a_setting_of_the_repository_reveals_no_file(account):
    account.run("echo canary >~/secret; git config core.excludesFile ~/secret; git worktree add -q ~/other")
    account.run("echo ~/secret >.git/worktrees/other/gitdir")
    assert account.run(confined("cat ~/secret ~/.config/git/ignore || true")) == ""


@pytest.mark.matrix
def test_hooks_outside_are_not_skipped_silently(account):
    account.run("mkdir ~/own; ln -s /bin/false ~/own/pre-commit; git config --global core.hooksPath ~/own")
    option = account.attempt(confined("true")).stderr.partition(", add ")[2].strip()
    assert account.attempt(confined("git commit --allow-empty -m second", option)).returncode == 1
