"""The programs that git starts behave the same with and without the shims of `exec`."""

import shutil

import pytest

from gateway.confine.account import plain
from harness import wait_until

pytestmark = pytest.mark.matrix

SCRIPTS = {
    "submodule": """git -c protocol.file.allow=always submodule -q add $SEED 'a b'
        git submodule foreach 'git log --format=%s'""",
    "library": '. "$(git --exec-path)/git-sh-setup"; is_bare_repository; git mergetool --tool=vimdiff',
    "streams": "echo text | git -c alias.own='!git hash-object --stdin; git diff --quiet @~' own || echo $?",
    "variables": "name=1 new=2 git -c alias.own='!git -c alias.show-all=!printenv show-all' own name new",
    "missing": "git -c alias.own='!git absent' own || echo $?",
    "optional": "git -c alias.svn=version svn --version 2>&1 | head -1",
    "no-path": "PATH=/absent $(command -v git) pull",
    "functions": """git reset -q --hard @~; hook=.git/hooks/post-merge
        printf '#!/bin/bash\\ngreet\\n' >$hook; chmod +x $hook
        bash -c 'greet() { echo hello; }; export -f greet; git pull -q'""",
}
# For each scheduler of git: its program, the code of a mock, and the files that then hold the schedule.
SCHEDULERS = {
    "crontab": ("crontab", '[ "$1" = -l ] || cat "$@" >~/table', "~/table"),
    "systemd-timer": ("systemctl", ":", "~/.config/systemd/user/*.service"),
}


@pytest.mark.parametrize("script", SCRIPTS)
def test_the_output_is_the_same(developer, repository, script):
    user = developer.with_env(SEED=repository.path)
    work = f"exec 2>&1; rm -rf ~/copy; git clone -q $SEED ~/copy; cd ~/copy; {SCRIPTS[script]}"
    assert user.run(plain(work)) == user.run(work) != ""


@pytest.mark.parametrize("scheduler", SCHEDULERS)
def test_maintenance_is_scheduled_with_gits_own_directory(developer, scheduler):
    # Git also calls the other scheduler, to remove an earlier schedule.
    for name, code, _ in SCHEDULERS.values():
        mock = developer.home / "bin" / name
        mock.write_text(f"#!/bin/sh\n{code}\n")
        mock.chmod(0o700)

    developer.passes(f"git maintenance start --scheduler={scheduler}")
    schedule, programs = developer.run(f"cat {SCHEDULERS[scheduler][2]}"), developer.run("git --exec-path")
    assert f'"{programs}/git" --exec-path="{programs}"' in schedule and "ringfence" not in schedule


@pytest.fixture
def other_git(developer):
    """An installation in `~/other`, whose HTTPS helper fails with a message."""
    developer.run("""
        mkdir -p ~/other/bin ~/other/core; git=$(git --exec-path)/git; cd ~/other; ln -s $git core/git
        printf '#!/bin/sh\\necho other helper >&2; exit 1\\n' >core/git-remote-https
        printf '#!/bin/sh\\nGIT_EXEC_PATH=${GIT_EXEC_PATH-%s} exec %s "$@"\\n' $PWD/core $git >bin/git
        chmod +x core/git-remote-https bin/git""")
    return developer.home / "other"


def test_a_second_installation_runs_its_own_programs(developer, other_git):
    usual = developer.run("command -v git").strip()
    user = developer.with_env(PATH=f"{other_git}/bin:{developer.env['PATH']}")
    user.passes(f"{usual} pull; {usual} -c alias.own='!git fetch && true' own")


def test_a_second_installation_keeps_a_subcommand_that_the_first_lacks(developer, other_git):
    usual = developer.run("command -v git")
    user = developer.with_env(PATH=f"{other_git}/bin:{developer.env['PATH']}")
    user.passes(f"{usual} sh-i18n--envsubst --variables text")


def test_the_users_directory_of_programs_is_kept(developer, other_git):
    developer.with_env(GIT_EXEC_PATH=other_git / "core").fails("git fetch", "other helper")


def test_a_daemon_can_use_git_after_exec_has_ended(developer, cleanup):
    daemon = "touch ready; while [ -e ready ]; do sleep 0.1; done; git submodule status && touch done"
    developer.passes(f"""
        dirname $WGETRC >kept; setsid sh -c '{daemon}' </dev/null >/dev/null 2>&1 &
        until [ -e ready ]; do sleep 0.1; done""")
    cleanup.callback(shutil.rmtree, developer.run("cat kept"))
    developer.run("rm ready")
    wait_until("git has run", (developer.directory / "done").exists)
