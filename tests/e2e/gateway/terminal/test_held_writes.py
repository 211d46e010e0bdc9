"""A write that waits for approval, while its command, `exec` or the gateway ends."""

import os
import signal

import pytest

from approvals.rules.tenant import Run
from harness import holds_for, wait_until

from ..presets.exec_support import (
    GATED_FILES,
    Session,
    api_config,
    approve,
    deny,
    is_alive,
    operations,
    output,
    pending_approval,
    put,
    runs,
    wait_for_message,
)
from ..transparent.support import FILES

KEYED = [*put(), "--header", "Idempotency-Key: order-42"]


@pytest.fixture
def gateway(make_gateway, upstream, tenant):
    tenant.set_rules(GATED_FILES)
    return make_gateway(api_config(upstream.url), FILES)


@pytest.fixture
def occupied(launch, gateway, tmp_path):
    """The options of a command that finds its shared run busy, and so gets a further one."""
    Session(launch, tmp_path, gateway, "--name", "occupied")
    return "--name", "occupied"


@pytest.fixture
def hold(launch, gateway):
    def start(command, *options):
        process = launch(gateway, command, *options)
        wait_for_message(process, "is waiting for approval")
        return process

    return start


def pending(tenant):
    return tenant.approver.items("/v1/approvals", state="pending")


@pytest.mark.matrix
def test_a_keyed_request_stays_open_for_the_next_command_of_its_run(hold, tenant, upstream):
    hold(KEYED, "--name", "agent").stop()
    approval = pending_approval(tenant)
    retry = hold(KEYED, "--name", "agent")
    approve(tenant, approval)
    output(retry)
    assert len(upstream.writes) == 1


@pytest.mark.matrix
def test_a_keyed_request_stays_open_beside_another_command_too(hold, occupied, tenant, upstream):
    hold(KEYED, *occupied).stop()
    approval = pending_approval(tenant)
    retry = hold(KEYED, *occupied)
    approve(tenant, approval)
    output(retry)
    assert len(upstream.writes) == 1


@pytest.mark.matrix
def test_a_denied_key_does_not_ask_again(hold, launch, gateway, tenant, upstream):
    first = hold(KEYED)
    deny(tenant, pending_approval(tenant), "wrong order")
    assert "wrong order" in output(first, 22)
    assert "wrong order" in output(launch(gateway, KEYED), 22)
    assert (pending(tenant), upstream.writes) == ([], [])


@pytest.mark.matrix
@pytest.mark.parametrize("leaver", [0, 1])
def test_a_command_that_exits_does_not_fail_another_that_waits_with_its_key(
    hold, occupied, tenant, upstream, leaver
):
    processes = [hold(KEYED, *occupied), hold(KEYED, *occupied)]
    processes.pop(leaver).stop()
    approve(tenant, pending_approval(tenant))
    output(processes[0])
    assert len(upstream.writes) == 1


@pytest.mark.matrix_except("command0-9-during")
@pytest.mark.parametrize("approved", ["during", "after"])
@pytest.mark.parametrize(("command", "number"), [(put(), signal.SIGKILL), (KEYED, signal.SIGTERM)])
def test_a_held_write_survives_a_restart_of_the_gateway(
    hold, gateway, tenant, upstream, command, number, approved
):
    process = hold(command)
    gateway.process.stop(number)
    if approved == "during":
        approve(tenant, pending_approval(tenant))
        holds_for("the write waits for the gateway", lambda: process.running, 1)
    gateway.start()
    if approved == "after":
        approve(tenant, pending_approval(tenant))
    output(process)
    assert len(upstream.writes) == len(operations(tenant)) == 1


@pytest.mark.matrix
@pytest.mark.parametrize("kill", [os.kill, os.killpg])
def test_killing_an_overlapping_exec_withdraws_its_request(hold, occupied, tenant, upstream, kill):
    kill(hold(put(), *occupied).pid, signal.SIGKILL)
    wait_until("the request is withdrawn", lambda: not pending(tenant), 30)
    assert upstream.writes == []


def test_killing_exec_withdraws_its_request_and_leaves_a_shared_run(hold, tenant):
    hold(put()).stop(signal.SIGKILL)
    wait_until("the request is withdrawn", lambda: not pending(tenant), 30)
    assert [run["state"] for run in runs(tenant)] == ["active"]


@pytest.mark.matrix
@pytest.mark.parametrize("run", ["joined", "inherited"])
def test_killing_exec_leaves_a_run_that_others_use(launch, gateway, tenant, tmp_path, run):
    settings = {"env": {"RINGFENCE_JOIN": "agent"}} if run == "joined" else {"token": Run(tenant).api.token}
    command = Session(launch, tmp_path, gateway, **settings)
    os.kill(command.process.pid, signal.SIGKILL)
    wait_until("the command has stopped", lambda: not is_alive(command.pid))
    holds_for("the run is active", lambda: [each["state"] for each in runs(tenant)] == ["active"], 1)
