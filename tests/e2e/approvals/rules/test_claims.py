"""Policy and idempotency checks when an operation is created."""

import pytest

from .tenant import GATED, Run, outcome

DAY_MS = 24 * 3_600_000
CONFLICT = (422, "fingerprint_conflict")


def test_an_allowance_does_not_cover_another_resource(tenant):
    tenant.set_rules(GATED | {"approval": "per_run"})
    run = Run(tenant)
    allowance = {"run": run.id, "scopes": ["docs/readme"], "actions": ["*"], "count": 1}
    tenant.approver.call("POST", "/v1/approvals", allowance)
    assert run.claim()["state"] == "awaiting_approval"


@pytest.mark.parametrize(("first", "second"), [("inv-1", "inv-2"), ("inv-1", None), (None, "inv-2")])
def test_a_key_cannot_be_reused_with_another_business_key(tenant, first, second):
    run = Run(tenant)
    operation = run.claim(business_key=first)
    assert outcome(run.try_claim(operation["key"], business_key=second)) == CONFLICT
    retry = run.claim(operation["key"], business_key=first)
    assert (retry["id"], retry["outcome"]) == (operation["id"], "replayed")
    assert run.claim(business_key=second)["outcome"] == "created"


def test_a_key_cannot_be_reused_to_undo_an_operation(tenant):
    run = Run(tenant).acquire()
    done = run.claim(action="annotate")
    run.start(done)
    run.complete(done)
    assert outcome(run.try_claim(run.claim()["key"], undoes=done["id"])) == CONFLICT


def test_an_approval_can_wait_up_to_seven_days(tenant):
    tenant.set_rules(GATED | {"approve_within_ms": 7 * DAY_MS})
    approval = tenant.approver.call("GET", f"/v1/approvals/{Run(tenant).claim()['approval']}")
    assert 6 * DAY_MS < approval["expires_in_ms"] <= 7 * DAY_MS
    assert tenant.try_set_rules(GATED | {"approve_within_ms": 7 * DAY_MS + 1}).status_code == 400
