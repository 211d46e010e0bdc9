"""A freeze keeps commands from starting, and is lifted only by a caller that has seen it."""

import re
import shlex

import pytest

from harness import wait_until

SCOPE = "release/prod"
GATED = {"scope": SCOPE, "actions": ["deploy"], "approval": "per_operation"}
WAITS = "the command waits, because agents are frozen (drill)"


@pytest.fixture
def cli(tenant):
    """Check the exit code, and return all that the command has printed."""

    def run(*args, caller=tenant.admin, code=0):
        result = tenant.cli(*args, RINGFENCE_TOKEN=caller.token)
        assert result.returncode == code, result.stdout + result.stderr
        return result.stdout + result.stderr

    return run


@pytest.fixture
def launch(tenant, binaries, spawn):
    def start(arguments, command=("echo", "ran")):
        env = tenant.cluster.cli_env(tenant.orchestrator.token)
        return spawn(binaries.ringfence, *arguments.split(), "--", *command, env=env)

    return start


def assert_waits(process):
    wait_until("the command waits", lambda: WAITS in process.stderr or not process.running)
    assert (process.running, process.stdout) == (True, ""), process.stderr


def freezes(tenant):
    status = tenant.admin.call("GET", "/v1/freeze")
    return status["freezes"] + status["gateway_freezes"]


def test_every_command_under_a_frozen_lease_waits_and_then_runs(cli, launch, tenant):
    cli("job", "assign", "ship", "--scope=release/job", caller=tenant.orchestrator)
    cli("freeze", "--scope=release", "--reason=drill")
    commands = [
        launch("lease exec --scope release/a --stall 2s"),
        launch("exec --scope release/b"),
        launch("exec --scope release/c=deploy --once k"),
        launch("exec --assignment ship"),
    ]
    for process in commands:
        assert_waits(process)
    outside = launch("lease exec --scope releases/a")
    assert (outside.wait(), outside.stdout) == (0, "ran\n")
    assert not any(process.stdout for process in commands)

    cli("unfreeze", "--scope=release")
    assert [(process.wait(), process.stdout) for process in commands] == [(0, "ran\n")] * len(commands)


@pytest.mark.matrix
def test_a_freeze_lists_a_running_command_with_the_command_that_revokes_it(cli, launch, tenant):
    running = launch(f"lease exec --scope {SCOPE}", ("sh", "-c", "echo ran; exec sleep 60"))
    wait_until("the command runs", lambda: running.stdout)
    cli("job", "assign", "reserved", "--scope=release/job", caller=tenant.orchestrator)
    tenant.run.acquire("docs/guide", ttl_ms=60_000)
    cli("freeze", "--scope=release", "--reason=drill")
    waiting = launch("lease exec --scope release/next")
    assert_waits(waiting)

    printed = cli("freeze", "--scope=release", "--reason=drill")
    [revoke] = re.findall(r"ringfence (lease revoke .*)", printed)
    assert f"(lease exec) holds {SCOPE}" in printed
    cli(*shlex.split(revoke))
    assert running.wait() == 3

    [lease] = (each for each in tenant.leases() if each["write_set"][0]["scope"] == "release/next")
    tenant.revoke(lease)
    assert (waiting.wait(), waiting.stdout) == (3, "") and "was not run" in waiting.stderr


@pytest.mark.parametrize("is_approved", [True, pytest.param(False, marks=pytest.mark.matrix)])
@pytest.mark.parametrize("options", ["", pytest.param("--once k", marks=pytest.mark.matrix)])
def test_a_command_asks_again_for_an_approval_from_before_the_freeze(
    cli, launch, tenant, options, is_approved
):
    approver = tenant.role("approver")

    def next_approval():
        [approval] = wait_until("the command asks", lambda: approver.items("/v1/approvals", state="pending"))
        path = f"/v1/approvals/{approval['id']}/approve"
        return lambda: approver.call("POST", path, {"fingerprint": approval["fingerprint"]})

    tenant.put_rules(GATED)
    process = launch(f"exec --scope {SCOPE}=deploy --wait 1m {options}")
    approve = next_approval()
    holder = tenant.run.acquire(SCOPE, ttl_ms=60_000)
    if is_approved:
        approve()
        wait_until("the command is in the queue", lambda: tenant.leases("waiting"))
    cli("freeze", "--reason=drill")
    tenant.run.call("DELETE", f"/v1/leases/{holder['id']}")
    assert_waits(process)

    cli("unfreeze")
    approve = next_approval()
    assert process.stdout == ""
    approve()
    assert (process.wait(), process.stdout) == (0, "ran\n"), process.stderr


@pytest.mark.matrix_except("agents")
@pytest.mark.parametrize("command", [(), ("gateway",)], ids=["agents", "gateway"])
def test_each_freeze_keeps_its_principal_and_reason_until_it_is_named(cli, tenant, command):
    cli(*command, "freeze", "--reason=refunds")
    printed = cli(*command, "freeze", "--reason=prices", caller=tenant.role("approver"))
    first, second = freezes(tenant)
    for freeze, role, reason in ((first, "admin", "refunds"), (second, "approver", "prices")):
        assert freeze["created_by"].startswith(f"{role}:")
        assert f"({reason}) since {freeze['since']}, by {freeze['created_by']}" in printed

    assert f"ringfence unfreeze {first['number']}" in cli(*command, "unfreeze", code=2)
    cli("unfreeze", first["number"])
    cli("unfreeze", first["number"], second["number"], code=2)
    assert freezes(tenant) == [second]
    cli(*command, "unfreeze")
    assert freezes(tenant) == []


def test_the_api_takes_a_scope_for_its_subtree_and_lifts_only_what_is_named(tenant):
    def post(frozen, **fields):
        return tenant.admin.send("POST", "/v1/freeze", {"frozen": frozen, "reason": "drill", **fields})

    [freeze] = post(True, scopes=["shop"]).json()["freezes"]
    assert freeze["scope"] == "shop/**" and tenant.run.acquire("shop/products/3")["frozen"] == "drill"

    assert post(True, numbers=[freeze["number"]]).json()["field"] == "numbers"
    for fields in ({"numbers": []}, {"numbers": [1]}, {"scopes": ["shop/products"]}):
        assert post(False, **fields).json()["freezes"] == [freeze], fields
    assert post(False, scopes=["shop"]).json()["freezes"] == []
