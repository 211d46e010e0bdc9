"""An action never bypasses a rule because of its case."""

import pytest

from .tenant import GATED, RELEASE, Run

both_directions = pytest.mark.parametrize(("in_rule", "action"), [("Deploy", "deploy"), ("deploy", "Deploy")])


@both_directions
def test_policy_check_reports_both_spellings(binaries, tmp_path, in_rule, action):
    file = tmp_path / "policy.yaml"
    file.write_text(f"rules:\n  - scope: release/**\n    actions: [{in_rule}]\n    approval: per_operation\n")
    result = binaries.cli("policy", "check", file, "--operation", RELEASE, action, check=False)
    assert result.returncode == 1
    assert in_rule in result.stderr and action in result.stderr


@both_directions
def test_the_cluster_reports_both_spellings(tenant, in_rule, action):
    tenant.set_rules(GATED | {"actions": [in_rule]})
    run = Run(tenant)
    write_set = [{"scope": RELEASE, "mode": "exclusive", "actions": [action]}]
    for response in (
        run.try_claim(action=action),
        run.api.send("POST", "/v1/leases", {"write_set": write_set}),
    ):
        assert response.status_code == 400
        assert in_rule in response.text and action in response.text


def test_a_lease_for_all_actions_does_not_bypass_the_rule(tenant, make_target):
    tenant.set_rules(GATED | {"actions": ["Deploy"]})
    run = Run(tenant).acquire()
    assert run.deploy(make_target("releases"), {"key": "first-release"}, None).status_code == 409
    question = {"grant": run.lease["grant"], "resource": RELEASE, "action": "deploy"}
    assert tenant.target.call("POST", "/v1/verify", question)["approval_required"]
