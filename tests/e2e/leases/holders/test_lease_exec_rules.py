"""The rules on a lease's actions apply to the command that holds it."""

import pytest

from harness import wait_until

GATED = {"scope": "release/prod", "actions": ["deploy"], "approval": "per_operation"}
DENIED = {"scope": "release/prod", "actions": ["deploy"], "deny": True}


def execute(tenant, *scopes, command=("lease", "exec")):
    options = [part for scope in scopes for part in ("--scope", scope)]
    result = tenant.cli(*command, *options, "--", "echo", "ran")
    return result.returncode, result.stdout


@pytest.fixture
def hold(tenant, binaries, spawn):
    """Start a command, and return it with the approval that it waits for."""
    approver = tenant.cluster.role("approver", "reviewer", tenant.name)

    def start(*arguments, token=tenant.orchestrator.token):
        env = tenant.cluster.cli_env(token)
        process = spawn(binaries.ringfence, *arguments, "--", "echo", "ran", env=env)
        wait_until(
            "the command waits", lambda: "waiting for approval" in process.stderr or not process.running
        )
        assert (process.running, process.stdout, tenant.leases()) == (True, "", []), process.stderr
        [approval] = approver.items("/v1/approvals", state="pending")

        def decide(verb):
            body = {"fingerprint": approval["fingerprint"]} if verb == "approve" else {"reason": "not today"}
            approver.call("POST", f"/v1/approvals/{approval['id']}/{verb}", body)
            return process.wait(), process.stdout

        return process, approval, decide

    return start


@pytest.mark.matrix_except("*=restart,deploy", "exec *")
@pytest.mark.parametrize(
    "arguments",
    [
        "lease exec --scope release/prod=restart,deploy",
        "lease exec --scope docs/guide --one-of release/prod=deploy --one-of release/next=deploy",
        "exec --scope release/prod/**=deploy",
    ],
)
def test_a_held_action_runs_once_it_is_approved(arguments, tenant, hold):
    tenant.put_rules(GATED | {"scope": "release/prod/eu"}, GATED)
    _, approval, decide = hold(*arguments.split())
    assert (approval["action"], approval["command"]["$exec"]["argv"]) == ("deploy", ["echo", "ran"])
    assert decide("approve") == (0, "ran\n")
    assert [each["state"] for each in tenant.admin.items("/v1/operations")] == ["succeeded"]


@pytest.mark.matrix
def test_the_held_actions_of_a_scope_need_one_approval(tenant, hold):
    tenant.put_rules({"scope": "release/prod", "approval": "per_operation", "one_at_a_time": True})
    _, approval, decide = hold("lease", "exec", "--scope", "release/prod=build,create,deploy")
    operation = tenant.admin.call("GET", f"/v1/operations/{approval['operation_id']}")
    assert (operation["action"], operation["further_actions"]) == ("create", ["build", "deploy"])
    assert decide("approve") == (0, "ran\n")


def test_a_denial_or_a_signal_ends_the_wait(tenant, hold):
    tenant.put_rules(GATED | {"approval": "per_run"})
    arguments = ("lease", "exec", "--scope", "release/prod=deploy")
    process, _, decide = hold(*arguments, token=tenant.run.token)
    assert decide("deny") == (4, "") and "not today" in process.stderr

    hold(*arguments)[0].stop()
    assert [each["state"] for each in tenant.admin.items("/v1/operations")] == ["canceled"] * 2


@pytest.mark.parametrize("command", [("lease", "exec"), ("exec",)], ids=" ".join)
def test_a_denied_action_does_not_run(command, tenant):
    tenant.put_rules(DENIED, DENIED | {"scope": "release/next/eu"})
    for scope in ("release/prod=deploy", "release/next/**=deploy"):
        assert execute(tenant, "docs/guide", scope, command=command) == (4, "")
    assert tenant.leases() == []


def test_a_scope_with_a_rule_must_name_its_actions(tenant):
    tenant.put_rules(GATED)
    result = tenant.cli("lease", "exec", "--scope", "release/prod", "--", "echo", "ran")
    assert (result.returncode, result.stdout) == (2, "") and "release/prod=ACTION" in result.stderr


def test_a_shared_scope_does_not_avoid_the_rule_of_an_action(tenant):
    tenant.put_rules(DENIED)
    assert execute(tenant, "release/prod:shared=deploy") == (2, "")


def test_other_actions_scopes_and_modes_run_at_once(tenant):
    tenant.put_rules(
        GATED | {"scope": "release/staging", "approval": "none"}, GATED | {"scope": "release/**"}
    )
    scopes = [
        "release/prod=restart",
        "docs/guide",
        "release/staging=deploy",
        "release/a:shared",
        "release/b:optimistic",
    ]
    assert execute(tenant, *scopes) == (0, "ran\n")
    assert tenant.admin.items("/v1/operations") == []
