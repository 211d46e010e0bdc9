"""Runs, and the audit search with its verdict."""

import re

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Run
from jobs.workers.plain_worker import Worker, assign

from .history import ORDER, audited, charge_receipt, holder, receipt, release, start_charge
from .scenarios import region

KEY = "charge+7f3a9c1e"


def search(page, field, value):
    page.get_by_label("Search by").select_option(label=field)
    page.get_by_label("Exact value").fill(value)
    page.keyboard.press("Enter")


def verdict(page):
    return page.get_by_role("region", name="Verdict")


def test_retries_and_a_resent_receipt_are_one_execution(tenant, open_console):
    run = holder(tenant, "billing", ORDER)
    operation = start_charge(run, KEY, business_key="order-1042")
    for stage in ("completed", "completed", "replayed"):
        charge_receipt(tenant, run, operation, stage, resulting_etag='"2"', provider_reference="pay_1")
    run.complete(operation)
    assert run.try_claim(KEY, resource=ORDER, action="charge", command={"cents": 1}).status_code == 422
    run.complete(start_charge(run, "refund-7f3a9c1e", action="refund", business_key="order-1042"))
    run.complete(start_charge(run, "charge-again-5d2e"), "failed")
    page = open_console("/ui/activity", "auditor")

    for field, value in (("Idempotency key", KEY), ("Operation", operation["id"])):
        search(page, field, value)
        expect(page).to_have_url(re.compile(value[-8:]))
        expect(verdict(page).get_by_role("heading")).to_have_text("Executed once")
        for text in (
            "1 replay and 1 rejection",
            "reference pay_1",
            "recorded more than once",
            "Under other keys",
        ):
            expect(verdict(page)).to_contain_text(text)
    search(page, "Business key", "order-1042")
    expect(verdict(page).get_by_role("heading")).to_have_text(["Executed once", "Executed once"])
    expect(verdict(page).last).to_contain_text("The target sent no receipt")


@pytest.mark.matrix
def test_two_writes_are_two_executions(tenant, open_console):
    run = holder(tenant, "billing", ORDER)
    operation = start_charge(run, KEY)
    for number in (1, 2):
        charge_receipt(tenant, run, operation, "completed", provider_reference=f"pay_{number}")
        receipt(tenant, run, "completed", "orders/7", idempotency_key="direct-1", resulting_etag=str(number))
    run.complete(operation)
    page = open_console(f"/ui/activity?operation={operation['id']}", "auditor")
    expect(verdict(page)).to_contain_text(re.compile("Executed 2 times.*pay_1.*pay_2"))
    search(page, "Idempotency key", "direct-1")
    expect(verdict(page)).to_contain_text(re.compile("Executed 2 times.*orders/7.*None was claimed"))


@pytest.mark.matrix
def test_verdict_claims_no_more_than_the_journal_shows(tenant, open_console):
    run = holder(tenant, "billing", ORDER)
    operation = start_charge(run, KEY)
    release(run)
    page = open_console(f"/ui/activity?operation={operation['id']}", "auditor")
    expect(verdict(page).get_by_role("heading")).to_have_text("Outcome unknown")
    expect(verdict(page)).to_contain_text("The target sent no receipt")

    resolution = {"state": "failed", "evidence": "no payment at the provider"}
    tenant.approver.call("POST", f"/v1/operations/{operation['id']}/resolve", resolution)
    search(page, "Idempotency key", KEY)
    expect(verdict(page).get_by_role("heading")).to_have_text("Not executed")

    charge_receipt(tenant, run, operation, "completed", provider_reference="pay_1")
    audited(tenant, "target.receipt")
    page.get_by_role("button", name="Search").click()
    expect(verdict(page)).to_contain_text(re.compile("Executed once.*records the operation as failed"))

    search(page, "Idempotency key", "never-used")
    expect(page.get_by_text("This does not prove that nothing was executed")).to_be_visible()


@pytest.mark.matrix
def test_records_are_newest_first_and_expand(tenant, open_console):
    release(holder(tenant, "billing", ORDER))
    holder(tenant, "other", "orders/7")
    page = open_console(f"/ui/activity?resource={ORDER}", "auditor")
    expect(page.locator(".record-event")).to_have_text(["Lease released", "Lease granted"])
    page.get_by_role("button", name="Record").first.press("Enter")
    expect(page.locator("pre")).to_contain_text(audited(tenant, "lease.release")["hash"])


def test_run_is_listed_inspected_and_revoked(tenant, open_console):
    Run(tenant, name="older")
    run = holder(tenant, "billing", ORDER)
    start_charge(run, KEY)
    run.api.call("POST", f"/v1/runs/{run.id}/heartbeat", {})
    page = open_console("/ui/runs", "admin", "auditor")
    expect(page.locator("tbody tr")).to_contain_text(["billing", "older"])
    page.get_by_role("link", name="billing").click()
    expect(page.get_by_role("table", name="Leases")).to_contain_text(ORDER)
    expect(page.get_by_role("table", name="Operations")).to_contain_text("Running")
    expect(page.locator(".record-event").first).to_have_text("Operation started")
    page.get_by_label("Show 1 renewal").check()
    expect(page.locator(".record-event").first).to_have_text("Leases renewed by heartbeat")

    page.get_by_role("button", name="Revoke run").click()
    page.get_by_label("Reason").fill("runaway")
    page.keyboard.press("Enter")
    expect(page.get_by_role("table", name="Operations")).to_contain_text("Unknown")
    expect(page.get_by_role("region", name="Journal")).to_contain_text(
        re.compile("Run revoked.*reason: runaway")
    )
    assert tenant.admin.call("GET", f"/v1/runs/{run.id}")["state"] == "revoked"

    page.go_back()
    page.get_by_role("navigation", name="State").get_by_role("link", name="Active").click()
    expect(page.locator("tbody tr")).to_have_text([re.compile("older")])


@pytest.mark.matrix
def test_a_resource_lists_its_latest_writes_and_activity_filters_by_event(tenant, open_console):
    worker = Worker(tenant, assign(tenant, "reprice", ORDER))
    for version in range(11):
        change = {"resource": ORDER, "kind": "edited", "columns": ["orders.total"], "version": str(version)}
        receipt(tenant, worker, "completed", ORDER, changes=[change])

    page = open_console(f"/ui/resources/{ORDER}", "auditor")
    writes = region(page, "Latest writes")
    newest = [re.compile(f"reprice.*edited: orders.total{version}$") for version in range(10, 0, -1)]
    expect(writes.locator("tbody tr")).to_have_text(newest)
    expect(writes).to_contain_text(f"SELECT * FROM ringfence.edits_of('{ORDER}');")

    writes.get_by_role("link", name="Show all receipts").click()
    events = region(page, "Records").locator(".record-event")
    expect(events).to_have_text(["Target applied the write"] * 11)
    page.get_by_label("Event").select_option("assignment.create")
    expect(events).to_have_text(["Job assigned"])
