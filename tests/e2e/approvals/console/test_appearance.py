"""The approver's pages pass axe-core and fit the window, in both themes at desktop and phone width."""

from typing import Any

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Run

from .browser import assert_accessible, check_appearance
from .scenarios import ADMISSION, RULE, approval_page, button, open_request, pending, request_rows, unknown
from .tab import navigate

STEP: dict[str, Any] = {
    "resource": "release/eu/api",
    "action": "deploy",
    "command": {"artifact": "1.4.2", "note": "tested\u202e"},
    "expected_version": "7",
    "compensation": {"action": "restore", "command": {"artifact": "1.4.1"}},
}


@pytest.mark.long
def test_inbox(open_console, tenant):
    run, closed = pending(tenant, command={"artifact": "1.4.2", "replicas": 12, "canary": False})
    run.api.call("DELETE", f"/v1/leases/{run.lease['id']}")
    Run(tenant, name="hotfix").api.acquire(closed["resource"], purpose="patch the config")
    rollout = Run(tenant, name="rollout").acquire("release/eu/**").claim(resource="release/eu/api")
    tenant.set_rules(ADMISSION, RULE)
    Run(tenant, name="triage", allow=["tickets/ops/**"])
    page = open_console("/ui", "approver")
    expect(request_rows(page).last).to_contain_text("triage")
    expect(open_request(page, "triage")).to_contain_text("May lease")
    assert_accessible(page)
    open_request(page, "rollout")
    tenant.approve(rollout)
    expect(page.get_by_text("Approved by")).to_be_visible()
    check_appearance(page, "inbox")
    navigate(page, approval_page(closed))
    expect(page.get_by_text("hotfix")).to_be_visible()
    check_appearance(page, "approval")
    button(page, "Approve").click()
    check_appearance(page, "approve")


@pytest.mark.matrix
def test_a_stored_operation_shows_its_steps(open_console, tenant):
    _, operation = pending(tenant)
    path = f"/v1/approvals/{operation['approval']}"
    # The cluster accepts no new operation with steps.
    stored = tenant.approver.call("GET", path) | {"command": None, "steps": [STEP]}
    page = open_console("/ui", "approver")
    page.route(f"**{path}", lambda route: route.fulfill(json=stored))
    navigate(page, approval_page(operation))
    expect(page.locator("#content")).to_contain_text(STEP["resource"])
    assert_accessible(page)


@pytest.mark.matrix
def test_unknown_outcomes(open_console, tenant):
    operation = unknown(tenant, business_key="order-7")
    Run(tenant, name="refunds").acquire("orders/7").claim(resource="orders/7", action="refund")
    page = open_console("/ui/unknown", "approver", "auditor")
    expect(page.get_by_text("refunds")).to_be_visible()
    check_appearance(page, "unknown")
    navigate(page, f"/ui/operations/{operation['id']}")
    expect(page.get_by_text("refunds")).to_be_visible()
    check_appearance(page, "operation")
    button(page, "Resolve").click()
    check_appearance(page, "resolve")


@pytest.mark.matrix
@pytest.mark.parametrize("name", ["cluster", "policies"])
def test_reference_pages(open_console, tenant, name):
    limits = {"scope": "orders/**", "max_ttl_ms": 60_000, "one_at_a_time": True, "exact": ["/amount"]}
    tenant.set_rules(RULE | {"approve_within_ms": 3_600_000}, limits, ADMISSION)
    page = open_console(f"/ui/{name}", "admin")
    expect(page.get_by_role("table")).to_be_visible()
    check_appearance(page, name)


@pytest.mark.matrix
def test_sign_in(new_page, cluster):
    page = new_page()
    page.goto(f"{cluster.urls[0]}/ui/sign-in?error=no_role")
    expect(page.get_by_role("alert")).to_contain_text("None of your groups")
    check_appearance(page, "sign-in")
