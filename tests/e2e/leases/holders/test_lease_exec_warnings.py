"""`lease exec` claims no operation, so it warns if a policy requires approval for what the lease covers."""

import pytest

GATED = {"scope": "release/**", "actions": ["deploy"], "approval": "per_operation"}


def approval_warnings(tenant, *scopes, credential="run"):
    options = [part for scope in scopes for part in ("--scope", scope)]
    token = getattr(tenant, credential).token
    result = tenant.cli("lease", "exec", *options, "--", "echo", "ran", RINGFENCE_TOKEN=token)
    assert (result.returncode, result.stdout) == (0, "ran\n"), result.stderr
    return [line for line in result.stderr.lower().splitlines() if "warning" in line and "approval" in line]


@pytest.mark.parametrize("credential", ["run", "orchestrator"])
@pytest.mark.parametrize("approval", ["per_operation", "per_run"])
def test_an_action_that_needs_approval_runs_with_a_warning(approval, credential, tenant):
    tenant.put_rules(GATED | {"approval": approval})
    assert approval_warnings(tenant, "release/prod=deploy", credential=credential)


@pytest.mark.parametrize(
    "scopes",
    [["release/prod=restart,deploy"], ["release/prod/**=deploy"], ["docs/guide", "release/prod=deploy"]],
)
def test_a_wider_lease_also_gets_the_warning(scopes, tenant):
    tenant.put_rules(GATED)
    assert approval_warnings(tenant, *scopes)


@pytest.mark.parametrize("scope", ["release/prod=restart", "docs/guide=deploy", "docs/guide"])
def test_other_actions_and_scopes_get_no_warning(scope, tenant):
    tenant.put_rules(GATED)
    assert approval_warnings(tenant, scope) == []


def test_a_scope_that_an_earlier_rule_exempts_gets_no_warning(tenant):
    tenant.put_rules(GATED | {"scope": "release/staging", "approval": "none"}, GATED)
    assert approval_warnings(tenant, "release/staging=deploy") == []
