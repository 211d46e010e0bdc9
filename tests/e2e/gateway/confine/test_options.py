"""The options that add paths and variables, and the file that holds them."""

import pytest

from harness.selection import first_in_ci

from .account import CURL, confined, plain


def test_read_and_write_add_only_their_paths(account):
    account.run("cd; mkdir in out; echo data >in/file; touch canary")
    options = "--read ~/in --write ../out"
    account.run(confined("cp ~/in/file ~/out", options))
    assert (account.home / "out/file").read_text() == "data\n"
    account.only_unconfined("touch ~/in/file || cat ~/canary", options)


@pytest.mark.matrix
def test_write_warns_that_a_file_cannot_be_replaced_by_renaming(account):
    account.run("mkdir ~/out; touch ~/state.json")
    script = "echo kept >~/state.json; touch ~/new; ! mv ~/new ~/state.json 2>/dev/null"
    finished = account.attempt(confined(script, "--write ~/state.json --write ~/out"))
    [line] = finished.stderr.splitlines()
    assert finished.returncode == 0 and "warning:" in line and "state.json" in line and "renam" in line
    assert account.run("cat ~/state.json") == "kept"


def test_read_protects_a_part_of_the_working_directory(account):
    account.write("ci/jobs/build", "")
    account.only_unconfined("touch ci/jobs/build || mv ci moved", "--read ci/jobs")


def test_a_link_that_the_command_could_replace_is_refused(account):
    account.run("mkdir ~/data; ln -s ~/data link; ln -s data ~/link")
    assert "symbolic link" in account.refused("--confine --read link")
    account.run(confined("ls ~/link/", "--read ~/link"))


def test_env_passes_or_sets_a_variable(account):
    line = confined('echo "$A,$B,${C-unset},${D-unset}"', "--env A --env 'B=x=y z' --env C= --env D")
    finished = account.with_env(A="passed", C="replaced").attempt(line)
    assert finished.stdout == "passed,x=y z,,unset\n" and "--env D passes nothing" in finished.stderr


@pytest.mark.matrix
def test_options_add_to_the_file_whose_paths_are_relative_to_it(account, other):
    account.run("cd; mkdir in out; echo data >in/file")
    lists = (
        f'hosts = ["localhost:{other.port}"]\nread = ["~/in"]\nwrite = ["out"]\nenv = ["A=file", "B=file"]'
    )
    account.write("~/agent.toml", lists)
    script = f"cp ~/in/file ~/out; test ! -e ~/agent.toml; echo $A $B; {CURL} {other.url}"
    assert account.run(plain(script, "--confine-file ~/agent.toml --env B=option")) == "file option\nother"
    assert (account.home / "out/file").exists()


def test_the_command_cannot_change_its_own_file(account):
    account.write("agent.toml", "")
    account.only_unconfined("echo >>agent.toml || rm agent.toml", "--confine-file agent.toml")


@pytest.mark.matrix
def test_a_file_from_windows_is_read(account):
    account.write("agent.toml", '\ufeff# Agent\r\nenv = ["A=é"]\r\n')
    assert account.run(plain("echo $A", "--confine-file agent.toml")) == "é"


@pytest.mark.parametrize(
    ("line", "reason"),
    first_in_ci(
        ('env = "KEY=canary"', "line 2"),
        ('env = ["KEY=canary" "B"]', "line 2"),
        ('host = ["a.test"]', "`hosts`"),
        ('hosts = ["https://a.test"]', "without a scheme"),
        ('read = [""]', "empty"),
        ("confine = false", "`confine`"),
    ),
)
def test_an_invalid_file_is_reported_without_its_values(account, line, reason):
    account.write("agent.toml", f"\n{line}\n")
    errors = account.refused("--confine-file agent.toml")
    assert "agent.toml" in errors and reason in errors and "canary" not in errors


@pytest.mark.parametrize(
    ("options", "reason"),
    first_in_ci(
        ("--host a.test", "add --confine"),
        ("--read .", "add --confine"),
        ("--write .", "add --confine"),
        ("--env A=b", "add --confine"),
        ("--confine --host '*.a.test'", "wildcard"),
        ("--confine --host a.test,b.test", "one host"),
        ("--confine --host a.test:65536", "port"),
        ("--confine --read missing", "cannot mount missing"),
        ("--confine --write ~", "your home directory"),
        ("--confine --env A,B", "NAME=VALUE"),
        ("--confine --env RINGFENCE_TOKEN", "remove the option"),
        ("--confine-file missing.toml", "missing.toml"),
    ),
)
def test_an_invalid_option_runs_nothing(account, options, reason):
    assert reason in account.refused(options)
