"""The files, variables and processes that the command sees."""

import pytest

from harness.selection import first_in_ci

from .account import both_users, confined, plain


@pytest.mark.matrix_except("ordinary")
@both_users
def test_a_canary_in_the_home_directory_is_hidden(account):
    account.write("~/canary", "canary")
    account.run("ln -s ~/canary link")
    for options in ("", f"--read {account.home.parent}"):
        account.only_unconfined("cat ~/canary || cat ../canary || cat link", options)


@pytest.mark.matrix_except("ordinary")
@both_users
def test_only_writes_to_the_working_directory_last(account, public):
    script = f"ls -A ~; id -u; touch kept ~/lost {public}/lost"
    finished = account.attempt(confined(script))
    assert (finished.stdout, finished.stderr) == (f"project\n{account.uid}\n", "")
    assert (account.directory / "kept").stat().st_uid == account.uid
    assert not (account.home / "lost").exists() and not (public / "lost").exists()


@both_users
def test_the_system_is_read_only_and_the_command_has_no_capability(account, user):
    paths = ["/", "/usr/bin", "/etc", "/etc/passwd"]
    script = f"for path in {' '.join(paths)}; do if [ -w $path ]; then echo $path; fi; done"
    assert account.run(plain(script)).split() == (paths if user == "root" else [])
    status = account.run(confined(f"{script}; grep -E 'CapPrm|NoNewPrivs' /proc/self/status"))
    assert status.split() == ["CapPrm:", 16 * "0", "NoNewPrivs:", "1"]


def test_the_environment_is_cleared_except_for_the_terminal_and_the_locale(account):
    account, script = account.with_env(API_KEY="canary", TERM="xterm", LANG="C"), "echo $API_KEY $TERM $LANG"
    assert [account.run(wrap(script)) for wrap in (plain, confined)] == ["canary xterm C", "xterm C"]


def test_another_process_of_the_user_is_hidden(account):
    pid = account.start("exec sleep 600").pid
    account.only_unconfined(f"grep -x sleep /proc/{pid}/comm")


def test_an_inherited_file_is_closed(account):
    account.write("~/canary", "canary")
    seen = [account.run(wrap("cat /dev/fd/5 || :") + " 5<~/canary") for wrap in (plain, confined)]
    assert seen == ["canary", ""]


@pytest.mark.parametrize(
    ("directory", "reason"),
    first_in_ci(("~", "your home directory"), ("/", "must not see /"), ("$RINGFENCE_DIR", "tokens")),
)
def test_a_working_directory_that_would_reveal_too_much_is_refused(account, directory, reason):
    assert reason in account.refused(before=f"cd {directory};")


@pytest.mark.matrix
def test_a_working_directory_can_have_spaces_and_be_reached_through_a_link(account):
    script = f"mkdir 'my é'; ln -s \"$PWD/my é\" ~/link; cd ~/link; {confined('touch new; pwd')}"
    assert account.run(script) == f"{account.directory}/my é"


@pytest.mark.matrix
def test_the_error_for_a_hidden_program_names_the_option_that_reveals_it(account):
    account.write("~/bin/agent", "#!/bin/sh\necho started")
    line = "chmod +x ~/bin/agent; PATH=~/bin:$PATH; ringfence exec --confine {} -- agent"
    finished, option = account.attempt(line.format("")), f"--read {account.home}/bin"
    assert finished.returncode == 127 and option in finished.stderr
    assert account.run(line.format(option)) == "started"
