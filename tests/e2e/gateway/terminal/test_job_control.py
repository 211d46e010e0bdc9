"""Suspending and resuming a command in an interactive shell."""

import os
import signal

import pytest

from harness import wait_until
from harness.selection import first_in_ci

from ..presets.exec_support import FILE, is_alive
from .shell import CTRL_Z
from .testbed import CONFINED, is_stopped, under

PROMPT = "sh -c 'echo $$ >command.pid; read word </dev/tty; echo \"got $word\"'"


def suspend(shell):
    shell.press(CTRL_Z)
    shell.expect("Stopped")
    return shell.status()


def wait_resumed(*pids):
    wait_until("the job runs", lambda: not any(map(is_stopped, pids)), 30)


@pytest.mark.parametrize("line", first_in_ci("{}", "true | {}", "{} | cat", "bash -c '{}; exit $?'"))
def test_ctrl_z_returns_to_the_shell_and_fg_resumes(testbed, shell, line):
    (testbed.home / "job").write_text("echo $$ >job.pid; exec $WRAP ./record command child")
    shell.enter("set -o pipefail; " + line.format("sh job"))
    job = testbed.pid("job")
    pids = [testbed.pid("command"), testbed.pid("child")]
    for marker in ("USR1", "USR2"):
        suspend(shell)
        wait_until("the job is suspended", lambda: all(map(is_stopped, pids)))
        shell.enter("fg")
        wait_resumed(*pids)
        # The marker passes only once the wrapper has resumed too.
        os.kill(job, signal.Signals[f"SIG{marker}"])
        testbed.wait_for_signal("command", marker)
    testbed.finish()
    assert (shell.status(), testbed.signals("command")) == (7, ["USR1", "USR2"])


@pytest.mark.matrix
def test_bg_resumes_the_job_in_the_background(testbed, shell):
    shell.enter("$WRAP ./record command")
    testbed.pid("command")
    assert suspend(shell) == 128 + signal.SIGTSTP
    testbed.finish()
    assert shell.run("bg; wait $!")[0] == 7


@pytest.mark.matrix
def test_a_suspended_job_can_be_terminated(testbed, shell):
    shell.enter("$WRAP ./record command")
    testbed.pid("command")
    job = shell.foreground
    suspend(shell)
    shell.run("kill %1")
    assert testbed.settled_signals("command", job) == ["TERM"]


@pytest.mark.matrix
@pytest.mark.parametrize("target", ["-TSTP $$", "-TSTP 0", "-STOP $$"])
def test_a_command_can_suspend_itself_as_an_editor_does(shell, target):
    assert "Stopped" in shell.run(f"$WRAP sh -c 'kill {target}; exit 7'")[1]
    assert shell.run("fg")[0] == 7


@pytest.mark.matrix
def test_a_command_that_ignores_ctrl_z_keeps_the_terminal(testbed, shell):
    shell.enter(f"$WRAP env --ignore-signal=TSTP {PROMPT}")
    testbed.pid("command")
    shell.press(CTRL_Z)
    shell.enter("word")
    assert shell.status() == 0 and "got word" in shell.screen


@pytest.mark.matrix
def test_ctrl_z_has_no_effect_if_no_shell_could_resume_the_command(testbed, shell):
    """The command leads its session, as under `ssh -t` or `docker run -it`."""
    shell.enter(f"exec $WRAP {PROMPT}")
    testbed.pid("command")
    shell.press(CTRL_Z)
    shell.enter("word")
    shell.expect("got word")


@pytest.mark.matrix
def test_an_interactive_shell_as_the_command_controls_its_own_jobs(testbed, shell):
    shell.run('$WRAP env "PS1=$PS1" bash --norc --noediting')
    shell.enter("./record command")
    testbed.pid("command")
    suspend(shell)
    testbed.finish()
    assert [shell.run(line)[0] for line in ("fg", "exit 9", "true")] == [7, 9, 0]


@pytest.mark.matrix
@under("exec", CONFINED)
def test_ctrl_z_suspends_two_nested_wrappers(testbed, shell):
    shell.enter("$WRAP ringfence exec -- ./record command")
    testbed.pid("command")
    suspend(shell)
    testbed.finish()
    assert shell.run("fg")[0] == 7


@pytest.mark.matrix
def test_a_background_job_stops_for_input_and_gets_it_after_fg(shell):
    shell.enter(f"set -b; $WRAP {PROMPT} &")
    shell.expect("Stopped")
    shell.enter("fg\nword")
    shell.expect("got word")
    assert shell.status() == 0


@pytest.mark.matrix
def test_a_command_that_another_process_pauses_and_resumes_finishes(testbed):
    process = testbed.start("./record", "command")
    os.kill(pid := testbed.pid("command"), signal.SIGSTOP)
    wait_until("the command is paused", lambda: is_stopped(pid))
    testbed.finish()
    os.kill(pid, signal.SIGCONT)
    assert process.wait() == 7


@pytest.mark.matrix
@under("exec", CONFINED)
def test_a_resumed_command_reaches_the_gateway(testbed, shell):
    shell.enter(f"$WRAP sh -c './record command; curl -sSf -X PUT {FILE}'")
    testbed.pid("command")
    suspend(shell)
    testbed.finish()
    assert shell.run("fg")[0] == 0


@pytest.mark.matrix_except("running child-bare")
@under("bare")
@pytest.mark.parametrize("prefix", ["", "setsid"], ids=["suspended child", "running child"])
def test_no_process_of_a_suspended_job_outlives_its_lease(testbed, shell, prefix):
    lease = "ringfence lease exec --scope $SCOPE"
    shell.enter(f"{lease} --ttl 3s -- sh -c '{prefix} ./record child & wait'")
    child = testbed.pid("child")
    suspend(shell)
    assert shell.run(f"{lease} --wait 30s -- true")[0] == 0
    assert not is_alive(child)
    wait_until("the shell reports its end", lambda: shell.run("jobs") and "Exit 3" in shell.screen, 30)
    assert "lost" in shell.screen
