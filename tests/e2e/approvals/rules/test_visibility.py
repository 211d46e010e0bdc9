"""Commands and results are for their own principal, approvers and auditors."""

import pytest

from .tenant import Run

SECRET_COMMAND, RESULT = {"iban": "DE89-secret"}, {"body": {"receipt": "r-secret"}}


@pytest.fixture
def colleague(tenant):
    return tenant.cluster.role("orchestrator", "colleague", tenant=tenant.name)


def execute(tenant, **fields):
    run = Run(tenant).acquire()
    operation = run.claim(command=SECRET_COMMAND, **fields)
    tenant.approve(operation)
    run.start(operation)
    run.complete(operation, result=RESULT)
    return operation


def test_other_principals_see_the_state_but_no_command_or_result(tenant, colleague):
    operation = execute(tenant)
    paths = ["/v1/operations", f"/v1/operations/{operation['id']}", f"/v1/approvals/{operation['approval']}"]
    for path in [*paths, "/v1/approvals"]:
        for reader in (colleague, tenant.target, tenant.admin):
            shown = reader.send("GET", path).text
            assert operation["id"] in shown
            assert "secret" not in shown
        for reader in (tenant.orchestrator, Run(tenant).api, tenant.approver, tenant.auditor):
            assert "DE89-secret" in reader.send("GET", path).text


def test_a_business_key_shares_the_result_with_those_who_can_claim_it(tenant, colleague):
    operation = execute(tenant, business_key="alert-7")
    claim = {"resource": operation["resource"], "action": "deploy", "command": {}, "business_key": "alert-7"}
    for shown in (
        colleague.call("POST", "/v1/operations", claim),
        colleague.call("GET", f"/v1/operations/{operation['id']}"),
        colleague.call("GET", "/v1/operations?business_key=alert-7")["items"][0],
    ):
        assert (shown["command"], shown["result"]["body"]) == (None, RESULT["body"])

    assert "secret" not in colleague.send("GET", "/v1/operations").text
    assert "secret" not in tenant.target.send("GET", f"/v1/operations/{operation['id']}").text
