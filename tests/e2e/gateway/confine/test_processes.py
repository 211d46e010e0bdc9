"""The terminal, signals and exit codes. `gateway/terminal` has the further cases."""

import os
import signal
import termios
from contextlib import closing

import pytest

from gateway.presets.exec_support import is_alive, output, wait_for_message
from gateway.terminal.shell import CTRL_C, CTRL_Z, Shell
from gateway.terminal.testbed import is_stopped, kill_session, outer_pid
from harness import wait_until
from harness.selection import first_in_ci

from .account import PAUSE, both_users, confined, plain

both_ways = pytest.mark.parametrize("wrap", first_in_ci(confined, plain))


@pytest.fixture
def shell(account, cleanup):
    shell = cleanup.enter_context(closing(Shell(account.prefix)))
    cleanup.callback(kill_session, shell.pid)
    return shell


@pytest.mark.matrix
@both_users
@both_ways
def test_a_command_prompts_and_can_be_suspended_resumed_and_interrupted(account, shell, wrap):
    shell.enter(wrap("test -t 0; echo process $$. >/dev/tty; exec cat /dev/tty"))
    pid = outer_pid(int(shell.expect(r"process (\d+)\.")[1]), account.directory)
    shell.press(CTRL_Z)
    assert shell.status() == 128 + signal.SIGTSTP
    wait_until("the command is suspended", lambda: is_stopped(pid))
    shell.enter("fg\nresumed")
    shell.expect("resumed")
    shell.press(CTRL_C)
    assert shell.status() == 128 + signal.SIGINT


@pytest.mark.matrix
@both_ways
def test_a_command_sees_the_terminal_being_resized(shell, wrap):
    shell.enter(wrap(f"trap 'stty size; exit 7' WINCH; stty size; {PAUSE}"))
    shell.expect("24 200\npaused")
    shell.resize()
    shell.expect("30 100")
    assert shell.status() == 7


@pytest.mark.matrix
@pytest.mark.parametrize("inner", ["exec", "lease exec --scope job/inner"])
def test_a_second_exec_works_in_a_terminal(shell, inner):
    assert shell.run(confined(f"ringfence {inner} -- echo started")) == (0, "started\n")


def test_a_confined_command_cannot_type_into_the_terminal(shell):
    """Some kernels also reject this for an unconfined command, but with another error."""
    probe = f"""perl -e 'ioctl(STDIN, {termios.TIOCSTI}, $key = " ") or print $!'"""
    assert ["not permitted" in shell.run(wrap(probe))[1] for wrap in (plain, confined)] == [False, True]


@pytest.mark.matrix
@both_ways
def test_a_command_can_open_its_own_terminal(account, wrap):
    assert account.run(wrap("script -qec tty /dev/null")).startswith("/dev/pts/")


@pytest.mark.matrix_except("confined-ordinary")
@both_users
@both_ways
def test_a_command_handles_a_signal_and_chooses_its_exit_code(account, wrap):
    process = account.start("exec " + wrap(f"trap 'echo handled; exit 7' TERM; {PAUSE}"))
    wait_for_message(process, "paused")
    os.kill(process.pid, signal.SIGTERM)
    assert output(process, 7) == "handled\n"


@pytest.mark.matrix
@pytest.mark.parametrize(("command", "code"), [("sh -c 'kill $$'", 143), ("missing", 127), ("./", 126)])
def test_a_failure_has_the_same_exit_code(account, command, code):
    for option in ("", "--confine"):
        assert account.run(f"ringfence exec {option} -- {command} || echo $?") == str(code)


@pytest.mark.parametrize("end", ["the command exits", "exec is killed"])
def test_no_daemon_outlives_the_command(account, end):
    process = account.start("exec " + confined(f"setsid sleep 120 & echo $!; {PAUSE}"))
    wait_for_message(process, "paused")
    daemon = outer_pid(int(process.stdout), account.directory)
    if end == "exec is killed":
        os.kill(process.pid, signal.SIGKILL)
    else:
        account.run("touch resume")
        output(process)
    wait_until("the daemon has ended", lambda: not is_alive(daemon))
