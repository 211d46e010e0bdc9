"""A rejected decision on an approval is part of its operation's history."""

import pytest

from approvals.rules.tenant import GATED, Run, Tenant


@pytest.mark.parametrize("cause", ["wrong fingerprint", "own request", "wrong role", "canceled"])
def test_a_rejected_approve_is_found_by_operation(cluster, cause):
    tenant = Tenant(cluster)
    tenant.set_rules(GATED)
    operation = Run(tenant).claim()
    caller, fingerprint = tenant.approver, operation["fingerprint"]
    if cause == "wrong fingerprint":
        fingerprint = "sha256:" + "0" * 64
    elif cause == "own request":
        caller = cluster.role("approver", name="orchestrator", tenant=tenant.name)
    elif cause == "wrong role":
        caller = tenant.orchestrator
    else:
        tenant.cancel(operation)

    path = f"/v1/approvals/{operation['approval']}/approve"
    error = caller.send("POST", path, {"fingerprint": fingerprint}).json()["error"]
    history = tenant.auditor.call("GET", f"/v1/audit?operation={operation['id']}")["items"]
    rejected = [(record["approval"], record["error"]) for record in history if record["stage"] == "rejected"]
    assert rejected == [(operation["approval"], error)]
