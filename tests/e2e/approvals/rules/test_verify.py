"""`/v1/verify` reports that a write needs approval, and enforces it when given a key and fingerprint."""

import pytest

from .tenant import RELEASE, Run, outcome

MISMATCH = (409, "approval_mismatch")


def verify(tenant, **fields):
    return tenant.target.send("POST", "/v1/verify", {"resource": RELEASE, "action": "deploy", **fields})


@pytest.fixture
def run(tenant):
    return Run(tenant).acquire()


@pytest.fixture
def operation(run):
    return run.claim(expected_version="7")


@pytest.fixture
def write(tenant, run, operation):
    fields = {name: operation[name] for name in ("key", "fingerprint", "expected_version")}
    tenant.approve(operation)
    return fields | {"grant": run.lease["grant"], "statement": run.start(operation)}


@pytest.mark.parametrize(("action", "required"), [("deploy", True), ("annotate", None)])
def test_the_grant_only_form_reports_whether_approval_is_required(tenant, run, action, required):
    verdict = verify(tenant, grant=run.lease["grant"], action=action).json()
    assert (verdict["allowed"], verdict.get("approval_required")) == (True, required)


def test_an_approved_write_is_allowed_until_its_operation_ends(tenant, run, operation, write):
    verdict = verify(tenant, **write).raise_for_status().json()
    assert (verdict["allowed"], verdict.get("approval_required")) == (True, None)
    run.complete(operation, "failed")
    assert outcome(verify(tenant, **write)) == (409, "approval_expired")


def test_an_ended_approval_is_reported_for_an_action_that_needs_none_itself(tenant, run, operation, write):
    write["action"] = "annotate"
    assert outcome(verify(tenant, **write)) == 200
    run.complete(operation, "failed")
    assert outcome(verify(tenant, **write)) == (409, "approval_expired")


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"statement": None}, (409, "approval_required")),
        ({"statement": None, "action": "annotate"}, 200),
        ({"statement": "not.a.statement"}, MISMATCH),
        ({"key": "another-key"}, MISMATCH),
        ({"fingerprint": "sha256:" + "0" * 64}, MISMATCH),
        ({"expected_version": "8"}, MISMATCH),
        ({"expected_version": None}, MISMATCH),
    ],
    ids=str,
)
def test_the_statement_must_cover_a_gated_write(tenant, write, change, expected):
    assert outcome(verify(tenant, **write | change)) == expected


def test_the_statement_of_another_run_is_rejected(tenant, write):
    assert outcome(verify(tenant, **write | {"grant": Run(tenant).acquire().lease["grant"]})) == MISMATCH


@pytest.mark.parametrize("missing", ["key", "fingerprint"])
def test_an_incomplete_request_is_not_treated_as_the_grant_only_form(tenant, write, missing):
    del write[missing]
    response = verify(tenant, **write)
    assert (response.status_code, response.json()["field"]) == (400, missing)
