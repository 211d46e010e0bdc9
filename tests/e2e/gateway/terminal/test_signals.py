"""Each process receives the signals that it would without ringfence, and receives them once."""

import os
import signal

import pytest

from harness import wait_until
from harness.selection import first_in_ci

from ..presets.exec_support import is_alive
from .shell import CTRL_BACKSLASH, CTRL_C
from .testbed import CONFINED, under

OTHER_NAMES = ["INT", "HUP", "QUIT", "USR1", "USR2", "ALRM", "WINCH"]
# Each wrapper gets SIGTERM, and only `exec` gets the other signals.
each_signal = pytest.mark.parametrize(
    ("wrapper", "name"),
    [
        ("exec", "TERM"),
        *first_in_ci(("lease exec", "TERM"), ("bare", "TERM"), ("confined", "TERM")),
        *(pytest.param("exec", name, marks=pytest.mark.matrix) for name in OTHER_NAMES),
    ],
)


@pytest.fixture(params=["terminal", "no terminal"])
def job(request, testbed):
    """The process ID that the caller knows for a recorder with a child."""
    if request.param == "terminal":
        shell = testbed.open_shell()
        shell.enter("$WRAP ./record command child")
    else:
        process = testbed.start("./record", "command", "child")
    testbed.pid("command")
    testbed.pid("child")
    return shell.foreground if request.param == "terminal" else process.pid


@each_signal
def test_a_signal_to_the_process_reaches_only_the_command(testbed, job, name):
    os.kill(job, signal.Signals[f"SIG{name}"])
    assert (testbed.settled_signals("command", job), testbed.signals("child")) == ([name], [])


@each_signal
def test_a_signal_to_the_group_reaches_each_process_once(testbed, job, name):
    os.killpg(job, signal.Signals[f"SIG{name}"])
    assert testbed.settled_signals("command", job) == [name]
    assert testbed.settled_signals("child", testbed.pid("child")) == [name]


@pytest.mark.matrix
@pytest.mark.parametrize("kill", [os.kill, os.killpg])
def test_a_second_signal_is_delivered_too(testbed, job, kill):
    kill(job, signal.SIGTERM)
    assert testbed.settled_signals("command", job) == ["TERM"]
    kill(job, signal.SIGTERM)
    wait_until("the second signal arrives", lambda: testbed.signals("command").count("TERM") == 2, 30)


@pytest.mark.matrix
@pytest.mark.parametrize("feed", ["", "</dev/null"])
@pytest.mark.parametrize("name", ["INT", "QUIT", "WINCH"])
def test_a_signal_from_the_terminal_arrives_once(testbed, shell, name, feed):
    shell.enter(f"$WRAP ./record command {feed}")
    testbed.pid("command")
    if name == "WINCH":
        shell.resize()
    else:
        shell.press(CTRL_C if name == "INT" else CTRL_BACKSLASH)
    assert testbed.settled_signals("command", shell.foreground) == [name]
    testbed.finish()
    assert shell.status() == 7


@pytest.mark.matrix
def test_a_script_that_relays_a_signal_is_its_child_s_only_source(testbed):
    process = testbed.start("sh", "-c", "trap 'kill -USR1 $!' TERM; ./record child & wait; wait $!")
    child = testbed.pid("child")
    os.kill(process.pid, signal.SIGTERM)
    testbed.wait_for_signal("child", "USR1")
    assert testbed.settled_signals("child", child) == ["USR1"]
    testbed.finish()
    assert process.wait() == 7


@pytest.mark.matrix
@under("exec", CONFINED)
@pytest.mark.parametrize("kill", [os.kill, os.killpg])
def test_a_nested_exec_adds_no_signal(testbed, shell, kill):
    shell.enter("$WRAP ringfence exec -- ./record command")
    testbed.pid("command")
    kill(shell.foreground, signal.SIGTERM)
    assert testbed.settled_signals("command", shell.foreground) == ["TERM"]


@pytest.mark.parametrize("suffix", first_in_ci("", "&"))
def test_a_hang_up_ends_the_job(testbed, shell, suffix):
    shell.enter(f"$WRAP sh -c 'sleep 600 & echo $! >child.pid; echo $$ >command.pid; wait' {suffix}")
    pids = [testbed.pid("command"), testbed.pid("child")]
    shell.hang_up()
    wait_until("the job has ended", lambda: not any(map(is_alive, pids)), 30)


@pytest.mark.matrix
def test_a_hang_up_reaches_a_command_that_replaced_the_shell(testbed, shell):
    shell.enter("exec $WRAP ./record command")
    testbed.pid("command")
    shell.hang_up()
    assert testbed.settled_signals("command", shell.pid) == ["HUP"]


@pytest.mark.matrix
@pytest.mark.parametrize("words", ["nohup $WRAP", "$WRAP nohup"])
def test_nohup_survives_a_hang_up(testbed, shell, words):
    shell.run(f"{words} ./record command & echo $! >job.pid")
    testbed.pid("command")
    shell.hang_up()
    wait_until("the shell has exited", lambda: not is_alive(shell.pid))
    os.kill(job := testbed.pid("job"), signal.SIGUSR1)
    assert testbed.settled_signals("command", job) == ["USR1"]


@pytest.mark.matrix
@pytest.mark.parametrize("names", ["", "HUP INT QUIT TERM USR1 TSTP TTIN TTOU WINCH"], ids=["none", "many"])
def test_the_command_inherits_which_signals_are_ignored(testbed, names):
    outer = ["env", *(f"--ignore-signal={name}" for name in names.split())]
    process = testbed.start("grep", "-E", "^Sig(Blk|Ign)", "/proc/self/status", outer=outer)
    assert process.wait() == 0
    # The C library reserves the signals after the 31st.
    blocked, ignored = (int(mask, 16) % 2**31 for mask in process.stdout.split()[1::2])
    assert (blocked, ignored) == (0, sum(1 << signal.Signals[f"SIG{name}"] - 1 for name in names.split()))
