"""A statement is signed only while its approval is usable, and only its own run can use it."""

import pytest

from .tenant import GATED, RELEASE, Run, outcome, read_statement


def test_no_statement_is_signed_after_the_approver_is_deleted(tenant):
    run = Run(tenant).acquire()
    operation = run.claim()
    tenant.approve(operation)
    tenant.delete_approver()
    assert run.post(operation, "start").status_code == 409
    assert read_statement(run.api, operation) is None


@pytest.mark.parametrize("state", ["failed", "succeeded"])
def test_no_statement_is_signed_after_the_operation_ends(tenant, state):
    run = Run(tenant).acquire()
    operation = run.claim()
    tenant.approve(operation)
    assert run.start(operation)
    run.complete(operation, state)
    assert read_statement(run.api, operation) is None


def test_a_sibling_cannot_use_the_allowance_of_a_revoked_run(tenant, make_target):
    releases = make_target("releases")
    tenant.set_rules()
    assert outcome(Run(tenant).acquire().deploy(releases, {"key": "first-release"}, None)) == 200
    tenant.set_rules(GATED | {"approval": "per_run"})
    run = Run(tenant).acquire()
    allowance = {"run": run.id, "scopes": [RELEASE], "actions": ["*"], "count": 1}
    tenant.approver.call("POST", "/v1/approvals", allowance)
    operation = run.claim(expected_version="1")
    statement = run.start(operation)
    tenant.admin.call("POST", f"/v1/runs/{run.id}/revoke", {"reason": "test"})

    sibling = Run(tenant).acquire()
    assert outcome(sibling.deploy(releases, operation, statement, version=1)) == (409, "approval_mismatch")
    assert read_statement(sibling.api, operation) is None
    assert read_statement(tenant.orchestrator, operation) is None


def test_a_statement_is_bound_to_its_run(tenant, make_target):
    releases = make_target("releases")
    run, sibling = Run(tenant).acquire(), Run(tenant).acquire()
    operation = run.claim()
    tenant.approve(operation)
    statement = run.start(operation)
    assert outcome(sibling.deploy(releases, operation, statement)) == (409, "approval_mismatch")
    assert read_statement(sibling.api, operation) is None
    assert outcome(run.deploy(releases, operation, statement)) == 200


def test_a_successor_that_starts_the_operation_gets_its_own_statement(tenant, make_target):
    run, successor = Run(tenant).acquire(), Run(tenant).acquire()
    operation = run.claim()
    tenant.approve(operation)
    run.api.call("DELETE", f"/v1/leases/{run.lease['id']}")
    assert outcome(successor.post(operation, "start", lease=successor.lease["id"])) == 200
    statement = read_statement(successor.api, operation)
    assert outcome(successor.deploy(make_target("releases"), operation, statement)) == 200


@pytest.mark.matrix_except("option0")
@pytest.mark.parametrize("option", [{}, {"statement": "at_start"}])
def test_the_statement_is_withheld_until_the_operation_starts(tenant, make_target, option):
    assert tenant.try_set_rules(GATED | {"statement": "at_approval"}).status_code == 400
    tenant.set_rules(GATED | option)
    run = Run(tenant).acquire()
    operation = run.claim()
    assert tenant.approve(operation).get("statement") is None
    assert read_statement(run.api, operation) is None
    assert outcome(run.deploy(make_target("releases"), operation, run.start(operation))) == 200
