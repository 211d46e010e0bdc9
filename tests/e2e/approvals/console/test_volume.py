"""Long lists leave a page usable on a phone, and say what they leave out."""

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Run
from gateway.http_support import SECRET, tracker_config

from .browser import PHONE, assert_accessible, assert_no_overflow, page_height
from .history import ORDER, enqueue, holder, start_charge
from .scenarios import RULE, button, unknown

pytestmark = pytest.mark.matrix


def region(page, name):
    return page.get_by_role("region", name=name, exact=True)


def assert_short_rows(page, table, count, max_height):
    rows = page.get_by_role("table", name=table, exact=True).locator("tbody tr")
    expect(rows).to_have_count(count)
    assert rows.last.bounding_box()["height"] <= max_height
    assert_no_overflow(page)
    assert_accessible(page)


def test_queued_operations_are_folded(open_console, tenant):
    lost, run = unknown(tenant), Run(tenant, name="refunds").acquire("orders/7")
    for _ in range(12):
        run.claim(resource="orders/7", action="refund")
    page = open_console(f"/ui/operations/{lost['id']}", "approver")
    queued = region(page, "What it blocks").get_by_text("Queued:")
    expect(queued).to_have_count(4)
    button(page, "Show all 12 queued operations").click()
    expect(queued).to_have_count(12)


def test_a_long_wait_queue_is_folded_above_the_timeline(open_console, tenant, cleanup):
    holder(tenant, "billing", ORDER)
    for number in range(12):
        enqueue(tenant, Run(tenant, name=f"waiter {number}"), ORDER, cleanup)
    page = open_console(f"/ui/resources/{ORDER}", "auditor")
    entries = region(page, "Holders and waiters").locator(".holder")
    expect(entries).to_have_count(10)
    expect(entries.first).to_contain_text("billing")
    button(page, "Show all 13 entries").click()
    expect(entries.last).to_contain_text("waiter 11")


def test_the_empty_timeline_of_a_scope_points_to_its_resources(open_console, tenant):
    holder(tenant, "billing", ORDER)
    timeline = region(open_console("/ui/resources/orders/**", "auditor"), "Timeline")
    expect(timeline).to_contain_text("are on their own timelines")
    expect(timeline).not_to_contain_text("Check the spelling")


def test_the_journal_starts_with_its_newest_records_and_reaches_all(open_console, tenant):
    run = holder(tenant, "billing", ORDER)
    for number in range(35):
        run.complete(start_charge(run, f"charge-{number}"))
    page = open_console(f"/ui/activity?run={run.id}", "auditor")
    rows = page.get_by_role("table", name="Audit records").locator("tbody tr")
    expect(rows).to_have_count(20)
    expect(page.get_by_text("The newest 20 records")).to_be_visible()
    newest = tenant.auditor.call("GET", f"/v1/audit?run={run.id}&order=desc&limit=1")["items"][0]
    expect(button(rows.first, f"Record {newest['seq']}")).to_be_visible()
    button(page, "Show more").click()
    expect(rows).to_have_count(100)
    button(page, "Load older").click()
    expect(page.get_by_text("All 107 records")).to_be_visible()
    expect(rows).to_have_count(107)


def test_a_run_lists_its_leases_and_operations_in_short_rows(open_console, tenant):
    run = Run(tenant, name="billing")
    for number in range(11):
        run.acquire(f"orders/{number}").claim(resource=f"orders/{number}")
    page = open_console(f"/ui/runs/{run.id}", "approver", viewport=PHONE)
    for table in ("Leases", "Operations"):
        assert_short_rows(page, table, 10, 90)
        expect(region(page, table)).to_contain_text("Oldest first")


def test_forty_rules_fit_a_few_screens(open_console, tenant):
    tenant.set_rules(*(RULE | {"scope": f"release/service-{number}/**"} for number in range(40)))
    page = open_console("/ui/policies", "approver", viewport=PHONE)
    assert_short_rows(page, "Rules", 40, 120)
    assert page_height(page) < 7 * PHONE["height"]


def test_upstreams_have_short_rows(open_console, make_gateway, upstream):
    make_gateway(tracker_config(upstream.url), {"secret": SECRET})
    assert_short_rows(open_console("/ui/gateway", "auditor", viewport=PHONE), "Upstreams", 1, 90)
