"""The cluster can issue every approval that a target demands."""

import pytest

from .tenant import CREATE, RELEASE, Run
from .workflow import Write, execute


def test_the_null_command_of_a_previewed_delete_can_be_approved(tenant, make_target):
    tenant.set_rules({"scope": "notification-policy/**", "actions": ["delete"], "approval": "per_operation"})
    target, run = make_target("notification-policy"), Run(tenant).acquire("notification-policy/a")
    path = "/v1/notification-policies/a"
    execute(tenant, run, target, Write("PUT", path, {"destinations": [], "severity": "low"}, CREATE))
    assert execute(tenant, run, target, Write("DELETE", path, None, {"If-Match": '"1"'}))
    assert target.get(path).status_code == 404


def test_the_cli_claims_a_null_command(cluster, tenant, tmp_path):
    file = tmp_path / "operation.yaml"
    file.write_text(f"resource: {RELEASE}\naction: deploy\ncommand: null\n")
    run = Run(tenant)
    operation = run.claim(command=None)
    for args in ([RELEASE, "deploy", "--command", "null"], ["--file", file]):
        result = cluster.cli("op", "create", "--key", operation["key"], *args, token=run.api.token)
        assert operation["id"] in result.stdout


def test_a_missing_command_is_not_treated_as_null(tenant):
    response = tenant.orchestrator.send("POST", "/v1/operations", {"resource": RELEASE, "action": "deploy"})
    assert (response.status_code, response.json()["field"]) == (400, "command")


@pytest.mark.parametrize(
    "rules",
    [
        [{"scope": "file/site/prod/**", "approval": "per_operation"}],
        [
            {"scope": "file/site/dev/**", "approval": "none"},
            {"scope": "file/**", "approval": "per_operation"},
        ],
    ],
    ids=["gated subtree", "exempt subtree"],
)
def test_a_broad_lease_needs_approval_only_for_gated_resources(tenant, make_target, rules):
    tenant.set_rules(*rules)
    files, run = make_target("files"), Run(tenant).acquire("file/site/**")
    assert not execute(tenant, run, files, Write("PUT", "/v1/files/site/dev/b", {"text": "b"}, CREATE))
    assert execute(tenant, run, files, Write("PUT", "/v1/files/site/prod/a", {"text": "a"}, CREATE))
