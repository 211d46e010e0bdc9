"""`lease exec` and `demo` with the process handling that macOS uses. Needs a debug build."""

import os
import signal

import pytest

from harness import wait_until
from harness.selection import first_in_ci
from leases.holders.fixtures import cluster, tenant
from leases.holders.test_lease_exec import (
    SCOPE,
    execute,
    is_running,
    kill_survivors,
    test_a_signal_is_forwarded,
    test_killing_the_wrapper_stops_the_command,
    test_revoking_the_lease_stops_the_command,
    wait_stopped,
)

__all__ = [
    "cluster",
    "execute",
    "tenant",
    "test_a_signal_is_forwarded",
    "test_killing_the_wrapper_stops_the_command",
    "test_revoking_the_lease_stops_the_command",
]

PORTABLE = {"RINGFENCE_TEST_PORTABLE": "1"}


@pytest.fixture
def spawn(spawn):
    """Select the strategy for every process of this module, including those of the imported tests."""
    return lambda *command, env, **options: spawn(*command, env=env | PORTABLE, **options)


@pytest.mark.parametrize("prelude", first_in_ci("", "trap '' TERM;"))
def test_a_background_child_does_not_outlive_the_command(prelude, tenant, execute, tmp_path):
    done = tmp_path / "done"
    script = f"{prelude} sleep 600 & echo $!; until test -e {done}; do sleep 0.05; done; exit 5"
    wrapper, [child] = execute(tenant.env, script)
    done.touch()
    assert wrapper.wait() == 5
    assert not is_running(child)
    assert tenant.leases() == []


@pytest.mark.matrix
def test_nohup_keeps_the_command_running(binaries, tenant, spawn, cleanup):
    script = "trap 'exit 42' USR1; sleep 600 & echo $$ $!; wait"
    command = ["nohup", binaries.ringfence, "lease", "exec", "--scope", SCOPE, "--", "sh", "-c", script]
    wrapper = spawn(*command, env=tenant.env)
    pids = [int(pid) for pid in wait_until("the command runs", lambda: wrapper.stdout).split()]
    cleanup.callback(kill_survivors, pids)
    for pid in [wrapper.pid, *pids]:
        os.kill(pid, signal.SIGHUP)
    os.kill(wrapper.pid, signal.SIGUSR1)
    assert wrapper.wait() == 42
    wait_stopped(pids)


@pytest.mark.matrix
def test_demo_passes_and_cleans_up(binaries, spawn, tmp_path_factory):
    temporary = tmp_path_factory.mktemp("demo")
    demo = spawn(binaries.ringfence, "demo", env={"TMPDIR": str(temporary)})
    assert demo.wait(180) == 0, demo.stdout + demo.stderr
    assert demo.stdout.count("\nPASS  ") == 5
    assert not list(temporary.iterdir())
