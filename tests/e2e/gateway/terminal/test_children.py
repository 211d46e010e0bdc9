"""Processes that remain after the command has ended."""

import os
import signal

import pytest

from harness import holds_for, wait_until

from ..presets.exec_support import is_alive
from .shell import CTRL_C
from .testbed import BARE, CONFINED, under

DAEMON = "./record daemon >/dev/null 2>&1 & until [ -s daemon.pid ]; do sleep 0.02; done; echo started"
sessions = pytest.mark.parametrize("prefix", ["setsid", ""], ids=["own session", "same group"])


@pytest.mark.matrix_except("own session-exec")
@under(BARE, "exec")
@sessions
def test_a_daemon_keeps_running_and_delays_nothing(testbed, shell, wrapper, prefix):
    status, printed = shell.run(f"$WRAP sh -c '{prefix} {DAEMON}' 2>&1 | cat")
    assert status == 0 and printed.startswith("started\n")
    assert ("still running" in printed) == (wrapper == "exec"), printed
    os.kill(daemon := testbed.pid("daemon"), signal.SIGUSR1)
    assert testbed.settled_signals("daemon", daemon) == ["USR1"]


@pytest.mark.matrix_except("own session-lease exec")
@under("lease exec")
@sessions
def test_a_daemon_under_a_lease_is_stopped_with_a_note(testbed, prefix):
    process = testbed.start("sh", "-c", f"{prefix} sleep 600 & echo $! >daemon.pid; exit 7")
    assert process.wait() == 7 and not is_alive(testbed.pid("daemon"))
    assert "stop" in process.stderr and "lease" in process.stderr, process.stderr


@pytest.mark.matrix
@pytest.mark.parametrize("prefix", ["setsid", ""], ids=["own session", "ignores the signal"])
def test_a_daemon_does_not_delay_the_prompt_after_ctrl_c(testbed, shell, wrapper, prefix):
    (testbed.home / "daemon").write_text("echo $$ >daemon.pid; until [ -e finish ]; do sleep 0.1; done")
    shell.enter(f"$WRAP sh -c '{prefix} sh daemon & exec cat'\nrunning")
    shell.expect("running")
    daemon = testbed.pid("daemon")
    shell.press(CTRL_C)
    assert (shell.status(), is_alive(daemon)) == (130, wrapper in ("bare", "exec"))


@pytest.mark.matrix
@under("bare")
@pytest.mark.parametrize("options", ["", "--scope $SCOPE"], ids=["no lease", "lease"])
@pytest.mark.parametrize("kill", [os.kill, os.killpg])
def test_the_child_of_a_terminated_script_gets_one_signal_and_time_to_finish(testbed, options, kill):
    process = testbed.start("sh", "-c", f"exec ringfence exec {options} -- sh -c './record child; echo next'")
    child = testbed.pid("child")
    kill(process.pid, signal.SIGTERM)
    testbed.wait_for_signal("child", "TERM")
    holds_for("exec waits for the child", lambda: is_alive(child) and process.running, 2)
    testbed.finish()
    assert (process.wait(), process.stdout, testbed.signals("child")) == (143, "", ["TERM"])


@pytest.mark.matrix
@under(BARE, "exec")
def test_a_script_that_relays_a_signal_and_exits_is_its_child_s_only_source(testbed):
    process = testbed.start("sh", "-c", "trap 'kill -USR1 $!; exit 9' TERM; ./record child & wait")
    testbed.pid("child")
    os.kill(process.pid, signal.SIGTERM)
    testbed.wait_for_signal("child", "USR1")
    holds_for("no second signal arrives", lambda: testbed.signals("child") == ["USR1"], 1)
    testbed.finish()
    assert process.wait() == 9


@pytest.mark.matrix
@under("exec", CONFINED)
def test_a_further_signal_reaches_the_child_and_ends_the_wait(testbed):
    process = testbed.start("sh", "-c", "./record child; echo next")
    testbed.pid("child")
    os.kill(process.pid, signal.SIGTERM)
    testbed.wait_for_signal("child", "TERM")
    os.kill(process.pid, signal.SIGINT)
    testbed.wait_for_signal("child", "INT")
    assert process.wait() == 143


@under("lease exec")
def test_the_lease_is_held_for_a_child_that_finishes_and_its_loss_stops_the_child(testbed, tenant):
    testbed.env |= tenant.cluster.cli_env(tenant.orchestrator.token)
    process = testbed.start("sh", "-c", "echo $$ >command.pid; ./record child; echo next")
    child = testbed.pid("child")
    os.killpg(process.pid, signal.SIGTERM)
    wait_until("the script has ended", lambda: not is_alive(testbed.pid("command")))
    [lease] = tenant.orchestrator.items("/v1/leases", state="held")
    tenant.admin.call("POST", f"/v1/runs/{lease['run']}/revoke", {"reason": "hung"})
    assert process.wait() != 0 and not is_alive(child)
