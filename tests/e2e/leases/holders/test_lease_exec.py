"""The command of `lease exec` outlives neither its lease nor its wrapper."""

import os
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from harness import wait_until
from harness.process import environment
from harness.selection import first_in_ci

from .tenant import Tenant

SCOPE = "job/nightly"
EXIT_LEASE_LOST = 3
# No renewal is due during a test, so a renewal cannot be what stops the command.
TTL_MS = 3_600_000
# The goal is about one second. The rest is a margin for a busy machine.
STOP_TIMEOUT_S = 10
# Each script prints the IDs of its processes once they run.
WITH_CHILD = "sleep 600 & echo $$ $!; wait"
SCRIPTS = {
    "child": WITH_CHILD,
    "ignores-sigterm": f"trap '' TERM; {WITH_CHILD}",
    "child-in-own-session": """setsid sh -c 'echo $PPID $$; exec sleep 600' & wait""",
}


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


def wait_stopped(pids):
    wait_until("the command and its children stop", lambda: not any(map(is_running, pids)), STOP_TIMEOUT_S)


def kill_survivors(pids):
    for pid in filter(is_running, pids):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


@pytest.fixture
def execute(binaries, spawn, cleanup, tmp_path):
    def start(env, script=WITH_CHILD):
        args = ["lease", "exec", "--scope", SCOPE, "--ttl", f"{TTL_MS}ms", "--", "sh", "-c", script]
        wrapper = spawn(binaries.ringfence, *args, env=env | {"TMPDIR": str(tmp_path)})
        wait_until("the command runs", lambda: "\n" in wrapper.stdout or not wrapper.running)
        assert wrapper.running, wrapper.stderr
        pids = [int(pid) for pid in wrapper.stdout.split()]
        cleanup.callback(kill_survivors, pids)
        return wrapper, pids

    return start


@pytest.mark.matrix_except("kill-child", "killpg-ignores-sigterm", "kill-child-in-own-session")
@pytest.mark.parametrize("script", SCRIPTS)
@pytest.mark.parametrize("kill", [os.kill, os.killpg])
def test_killing_the_wrapper_stops_the_command(kill, script, tenant, execute):
    wrapper, pids = execute(tenant.env, SCRIPTS[script])
    kill(wrapper.pid, signal.SIGKILL)
    wait_stopped(pids)


@pytest.mark.parametrize("script", SCRIPTS)
def test_revoking_the_lease_stops_the_command(script, tenant, execute):
    wrapper, pids = execute(tenant.env, SCRIPTS[script])
    tenant.revoke(*tenant.leases())
    wait_stopped(pids)
    assert wrapper.wait() == EXIT_LEASE_LOST


def test_the_next_holder_starts_after_a_revoked_command_has_stopped(tenant, execute, binaries, spawn):
    _, pids = execute(tenant.env, SCRIPTS["ignores-sigterm"])
    [lease] = tenant.leases()
    states = ["sh", "-c", 'for pid; do grep -s ^State "/proc/$pid/status"; done; echo ran', "sh", *pids]
    options = ["--scope", SCOPE, "--wait", "1m"]
    env = tenant.cluster.cli_env(tenant.orchestrator.token)
    waiter = spawn(binaries.ringfence, "lease", "exec", *options, "--", *states, env=env)
    wait_until("the next command waits", lambda: "waiting" in waiter.stderr)
    tenant.revoke(lease)
    assert (waiter.wait(), waiter.stdout) == (0, "ran\n")


@pytest.mark.matrix_except("revoke-run", "end-orchestrator")
@pytest.mark.parametrize("credential", ["run", "orchestrator"])
@pytest.mark.parametrize("verb", ["revoke", "end"])
def test_ending_the_run_stops_the_command(verb, credential, cluster, tenant, execute):
    wrapper, pids = execute(cluster.cli_env(getattr(tenant, credential).token))
    [lease] = tenant.leases()
    tenant.admin.call("POST", f"/v1/runs/{lease['run']}/{verb}", {"reason": "test"})
    wait_stopped(pids)
    assert wrapper.wait() == EXIT_LEASE_LOST


def test_break_glass_stops_the_command(tenant, execute):
    wrapper, pids = execute(tenant.env)
    run = tenant.orchestrator.call("POST", "/v1/runs", {"name": "incident"})
    tenant.admin.acquire(SCOPE, run=run["id"], break_glass={"reason": "outage"})
    wait_stopped(pids)
    assert wrapper.wait() == EXIT_LEASE_LOST


def test_a_revoke_during_a_disconnect_stops_the_command(make_cluster, execute):
    tenant = Tenant(make_cluster(1))
    wrapper, pids = execute(tenant.env)
    [node] = tenant.cluster.nodes
    os.kill(wrapper.pid, signal.SIGSTOP)
    try:
        node.kill()
        node.start().wait_ready()
        tenant.revoke(*tenant.leases())
    finally:
        os.kill(wrapper.pid, signal.SIGCONT)
    wait_stopped(pids)
    assert wrapper.wait() == EXIT_LEASE_LOST


@pytest.mark.matrix_except("TERM")
@pytest.mark.parametrize("name", ["INT", *first_in_ci("TERM", "HUP", "QUIT", "USR1", "USR2", "ALRM")])
def test_a_signal_is_forwarded(name, tenant, execute):
    wrapper, pids = execute(tenant.env, f"ulimit -c 0; trap 'exit 42' {name}; {WITH_CHILD}")
    os.kill(wrapper.pid, signal.Signals[f"SIG{name}"])
    assert wrapper.wait() == 42
    wait_stopped(pids)
    assert tenant.leases() == []
    assert [lease["reason"] for lease in tenant.leases("ended")] == ["released"]


def test_the_command_keeps_its_arguments_streams_and_exit_code(binaries, tenant):
    args = ["--ttl", "30s", "~/file", "", " padded ", "--"]
    script = 'cat; printf "%s\\n" "$@" >&2; exit 7'
    result = subprocess.run(
        [binaries.ringfence, "lease", "exec", "--scope", SCOPE, "--", "sh", "-c", script, "sh", *args],
        input="input",
        capture_output=True,
        text=True,
        env=environment(tenant.env),
    )
    assert (result.returncode, result.stdout, result.stderr.splitlines()) == (7, "input", args)


def test_the_command_keeps_its_environment(tenant):
    env = {"EMPTY": "", "PADDED": " ~/file "}
    result = tenant.cli("lease", "exec", "--scope", SCOPE, "--", "printenv", *env, **env)
    assert result.stdout.splitlines() == list(env.values())


def test_the_command_of_a_named_run_gets_no_token_and_no_directory(tenant):
    run = tenant.orchestrator.call("POST", "/v1/runs", {"name": "nightly"})["id"]
    env = {"RINGFENCE_TOKEN": tenant.orchestrator.token, "RINGFENCE_DIR": "/profile"}
    result = tenant.cli("lease", "exec", "--run", run, "--scope", SCOPE, "--", "env", **env)
    names = {line.partition("=")[0] for line in result.stdout.splitlines()}
    assert "RINGFENCE_FENCE" in names and not names & env.keys(), result.stderr


@pytest.mark.matrix
def test_the_help_states_when_the_command_may_survive(binaries):
    page = " ".join(binaries.cli("lease", "exec", "--help").stdout.split())
    assert "SIGKILL" in page
    assert "not guaranteed" in page
