"""The inbox's list: its size, its filters, and the way from one request to the next."""

import re

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Run

from .browser import DESKTOP, PHONE, assert_accessible, assert_no_overflow, page_height
from .scenarios import RULE, approval_page, approve, button, open_request, pending, request_rows

pytestmark = pytest.mark.matrix

# The effect wraps onto a second line.
MAX_ROW_HEIGHT = 80


def test_a_phone_shows_short_rows_and_decides_only_in_the_full_request(open_console, tenant):
    operations = [
        pending(tenant, f"release/{number}", command={"artifact": "x" * 500})[1] for number in range(8)
    ]
    page = open_console("/ui", "approver", viewport=PHONE)
    rows = request_rows(page)
    expect(rows).to_have_count(8)
    expect(rows.first).to_have_text(re.compile(r"deploy release/0.* 9 min left\s+deployer\s+Irreversible"))
    assert page_height(page) < 8 * MAX_ROW_HEIGHT + 0.6 * PHONE["height"]
    assert_no_overflow(page)
    expect(button(page, "Approve")).to_have_count(0)

    expect(open_request(page, "release/6").locator(".json")).to_contain_text("x" * 500)
    expect(rows).to_have_count(0)
    approve(page)
    expect(page.get_by_role("link", name="Next request")).to_be_focused()
    page.keyboard.press("Enter")
    expect(page.get_by_role("heading", name="deploy release/7")).to_be_focused()
    page.get_by_role("link", name="Skip", exact=True).click()
    expect(page.get_by_role("heading", name="deploy release/0")).to_be_focused()
    page.get_by_role("link", name="Back to the list").click()
    expect(rows.first).to_be_focused()
    expect(rows.nth(6)).to_contain_text("Approved")
    assert [each for each in operations if tenant.state(each) == "queued"] == [operations[6]]


@pytest.mark.parametrize(("verb", "outcome"), [("Approve", "Approved"), ("Deny", "Denied")])
def test_a_row_keeps_its_decision_while_the_request_is_slow_to_reload(open_console, tenant, verb, outcome):
    (_, first), _ = pending(tenant, "release/a"), pending(tenant, "release/b")
    page = open_console("/ui", "approver")
    button(page, verb).click()
    if verb == "Deny":
        page.get_by_role("dialog").get_by_role("textbox").fill("not today")
    page.route(f"**/v1/approvals/{first['approval']}", lambda route: None)
    button(page, f"{verb} operation").click()
    page.get_by_role("link", name="Next request").click()
    expect(request_rows(page).first).to_contain_text(outcome)

    for resource in ["release/a", "release/b"]:
        expect(open_request(page, resource)).to_contain_text(resource)
    expect(request_rows(page).first).to_contain_text(outcome)


def test_filters_combine_stay_in_the_address_and_choose_the_next_request(open_console, tenant):
    pending(tenant, "release/eu/a", name="Canary")
    pending(tenant, "release/us/a", name="Canary")
    pending(tenant, "release/eu/b", name="hotfix")
    pending(tenant, "release/eu/c", name="Canary")
    tenant.set_rules(RULE | {"actions": ["deploy", "restart"]})
    Run(tenant, name="Canary").acquire("release/eu/d").claim(resource="release/eu/d", action="restart")
    page = open_console("/ui", "approver")
    rows = request_rows(page)
    page.get_by_label("Filter requests").fill("canary EU/")
    expect(rows).to_have_count(3)
    page.get_by_label("Action", exact=True).select_option("deploy")
    expect(page).to_have_url("/ui?q=canary+EU%2F&action=deploy")
    page.reload()
    expect(page.get_by_text("2 of 5 pending")).to_be_visible()
    expect(rows).to_contain_text(["release/eu/a", "release/eu/c"])

    approve(page)
    page.get_by_role("link", name="Next request").click()
    expect(page.get_by_role("article", name="deploy release/eu/c")).to_be_visible()
    page.get_by_label("Filter requests").fill("nothing")
    expect(page.get_by_role("article")).to_have_count(0)
    page.get_by_role("link", name="Show all requests").click()
    expect(page.get_by_label("Filter requests")).to_have_value("")
    expect(rows).to_have_count(5)


def test_an_approval_page_leads_to_the_next_request(open_console, tenant):
    (_, first), (_, second) = pending(tenant, "release/a"), pending(tenant, "release/b")
    page = open_console(approval_page(second), "approver")
    approve(page)
    expect(page.get_by_role("link", name="Next request")).to_be_focused()
    page.keyboard.press("Enter")
    expect(page).to_have_url(f"/ui?open={first['approval']}")
    page.goto(f"/ui?open={second['approval']}")
    expect(page.get_by_role("article", name="deploy release/b")).to_contain_text("Approved by")


def test_two_hundred_requests_are_listed_and_filtered(open_console, tenant):
    tenant.set_rules(RULE)
    run = Run(tenant, name="rollout").acquire("release/eu/**")
    operations = [run.claim(resource=f"release/eu/service-{number:03}") for number in range(200)]
    page = open_console("/ui", "approver")
    rows = request_rows(page)
    expect(rows).to_have_count(200)
    assert page_height(page) <= DESKTOP["height"]

    open_request(page, "service-150")
    position = rows.nth(150).bounding_box()
    for operation in operations[:30]:
        tenant.approve(operation)
    expect(page.get_by_text("170 pending", exact=True).first).to_be_visible()
    expect(rows.nth(29)).to_contain_text("Closed")
    assert rows.nth(150).bounding_box() == position

    page.set_viewport_size(PHONE)
    page.get_by_role("link", name="Back to the list").click()
    expect(rows.nth(150)).to_be_in_viewport()
    assert page_height(page) < 200 * MAX_ROW_HEIGHT + PHONE["height"]
    page.get_by_label("Filter requests").fill("service-19")
    expect(rows).to_have_count(10)
    assert_accessible(page)
