"""A shell sees the same status, and Ctrl-C ends its loop."""

import signal

import pytest

from harness.selection import in_ci

from .shell import CTRL_C
from .testbed import under

FATAL = ["INT", "TERM", "KILL", "PIPE", "HUP", "QUIT", "SEGV", "ABRT", "USR1", "ALRM"]


@pytest.mark.parametrize("code", in_ci([0, 1, 130, 255], 130))
def test_an_exit_code_stays_an_exit_code(testbed, code):
    process = testbed.start("sh", "-c", f"exit {code}")
    assert (process.wait(), process.stderr) == (code, "")


@pytest.mark.matrix_except("exec-TERM")
@pytest.mark.parametrize("name", FATAL)
def test_death_by_a_signal_gives_128_plus_its_number(shell, name):
    assert shell.run(f"$WRAP sh -c 'kill -{name} $$'")[0] == 128 + signal.Signals[f"SIG{name}"]


@pytest.mark.matrix_except("exec-typed")
@pytest.mark.parametrize("runner", ["eval", "bash -c"], ids=["typed", "script"])
def test_ctrl_c_ends_a_loop(shell, runner):
    shell.enter(f"{runner} 'for i in 1 2; do $WRAP cat; echo continued; done'")
    shell.enter("running")
    shell.expect("running")
    shell.press(CTRL_C)
    assert shell.expect(r"continued|<status \d+>")[0] == "<status 130>"


@pytest.mark.matrix
def test_a_loop_continues_if_the_command_handles_ctrl_c(testbed, shell):
    shell.enter("bash -c 'for i in 1 2; do $WRAP ./record $i; echo $i gave $?; done'")
    testbed.pid("1")
    shell.press(CTRL_C)
    testbed.wait_for_signal("1", "INT")
    testbed.finish()
    shell.expect("1 gave 7\n2 gave 7\n")


@pytest.mark.matrix
@under("lease exec")
def test_ctrl_c_ends_a_loop_that_waits_for_a_lease(testbed, shell):
    testbed.start("./record", "holder")
    testbed.pid("holder")
    waiter = "ringfence lease exec --scope $SCOPE --wait 60s -- true"
    shell.enter(f"bash -c 'for i in 1 2; do {waiter}; echo continued; done'")
    shell.expect("waiting for the lease")
    shell.press(CTRL_C)
    assert shell.expect(r"continued|<status \d+>")[0] == "<status 130>"
