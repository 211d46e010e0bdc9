"""The questions of a person on call, each of which one page answers as the server does."""

import re
from datetime import datetime

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import GATED, RELEASE, Run
from jobs.workers.plain_worker import Worker, assign

from .browser import check_appearance
from .history import HOSTILE, HOSTILE_SHOWN, audited, crowd, enqueue, holder, receipt, release
from .scenarios import approval_page, button, definition, part, pending, region
from .tab import navigate

INVOICE, CUSTOMER = "billing/invoice/7", "billing/customer/3"


@pytest.fixture(params=["content", pytest.param("appearance", marks=pytest.mark.matrix)])
def check(request):
    """Check a page's appearance, which costs more than the rest of a test."""
    return check_appearance if request.param == "appearance" else lambda page, name: None


def entries(*scopes):
    return [{"scope": scope, "mode": "exclusive"} for scope in scopes]


def test_the_root_of_a_chain_is_the_one_that_the_cli_names(tenant, open_console, cleanup, check):
    first, second = Run(tenant, name="migration"), holder(tenant, "deployer", "svc/api")
    held = ["db/main", "db/replica", "db/backup"]
    lease = first.api.call("POST", "/v1/leases", {"write_set": entries(*held), "ttl_ms": 300_000})
    enqueue(tenant, second, "db/main", cleanup)
    waiting = enqueue(tenant, Run(tenant, name="canary"), "svc/api", cleanup)

    page = open_console(f"/ui/leases/{waiting['id']}", "admin", "auditor")
    why = region(page, "Why it waits")
    chain = [r"Also waiting.*deployer.*holds svc/api", r"Root blocker.*migration.*holds db/main"]
    expect(why.locator(".blocker")).to_have_text([re.compile(link) for link in chain])
    expect(button(why, f"Revoke the lease with fence {lease['fence']}")).to_be_visible()
    expect(why.get_by_role("button", name="Revoke")).to_have_count(1)
    printed = tenant.cluster.cli("why", waiting["id"], token=tenant.admin.token).stdout
    commands = why.locator(".remedy code").all_inner_texts()
    assert commands and all(command in printed for command in commands), printed
    check(page, "why")

    navigate(page, "/ui/leases")
    expect(page.locator(".blocker")).to_have_text([re.compile("Root blocker.*migration.*deployer.*canary")])
    region(page, "Who blocks whom").get_by_role("button", name="Revoke").click()
    expect(definition(page.get_by_role("dialog"), "Scopes").get_by_role("link")).to_have_text(held)


@pytest.mark.matrix
def test_a_members_queue_has_the_waiters_of_its_pool_and_can_be_shown_in_full(tenant, open_console, cleanup):
    members = ["staging/a", "staging/b"]
    for member in members:
        holder(tenant, "holder", member)
    names = ["pool-1", "pool-2", "pool-3", "member"]
    for name in names:
        scope, pool = (members[0], []) if name == "member" else (None, members)
        enqueue(tenant, Run(tenant, name=name), scope, cleanup, pool)

    page = open_console(f"/ui/resources/{members[0]}", "approver")
    in_order = ["holder", *(re.compile(f"{name}.*position {at}") for at, name in enumerate(names, 1))]
    expect(page.locator(".holder")).to_contain_text(in_order)
    navigate(page, "/ui/leases?open=staging/")
    expect(page.locator(".tree-leaf").first.locator(".holder")).to_contain_text(in_order)
    navigate(page, f"/ui/search?q={members[0]}")
    expect(region(page, "Resources")).to_contain_text("1 held, 4 waiting")

    # More waiters than a page of the queue has.
    crowd(tenant, members[0], 100, cleanup)

    navigate(page, "/ui/leases?open=staging/")
    expect(page.get_by_role("link", name="Show all: 1 held, 104 waiting")).to_be_visible()
    expect(button(page, "Show all 100 waiters on this page")).to_be_visible()
    page.get_by_role("link", name="Show the whole queue").first.click()
    button(page, "Show all 105 entries").click()
    expect(page.locator(".holder").last).to_contain_text("position 104")


@pytest.mark.matrix
def test_the_past_shows_who_held_what_and_who_waited(tenant, open_console):
    first, late, pooled = holder(tenant, "billing", INVOICE), Run(tenant, name="late"), Run(tenant)
    assert late.api.send("POST", "/v1/leases", {"write_set": entries(INVOICE), "wait_ms": 1}).is_client_error
    body = {"write_set": [], "pool": entries(INVOICE, CUSTOMER), "ttl_ms": 300_000}
    assert pooled.api.call("POST", "/v1/leases", body)["chosen"] == CUSTOMER
    during = audited(tenant, "lease.left_queue")["at"]
    release(first)
    holder(tenant, "successor", INVOICE)
    audited(tenant, "lease.release")

    page = open_console(f"/ui/runs/{late.id}", "auditor")
    expect(region(page, "Earlier waits").get_by_role("link", name="billing").first).to_be_visible()
    expect(region(page, "Reads and changes").locator(".loaded")).to_be_visible()
    expect(part(page, "Leased")).to_have_count(0)
    navigate(page, f"/ui/runs/{pooled.id}")
    expect(part(page, "Leased").get_by_role("listitem")).to_have_text([CUSTOMER])

    navigate(page, f"/ui/resources/{INVOICE}?at={during}")
    holders = region(page, "Holders at an earlier time")
    expect(holders.locator("tbody tr")).to_have_text([re.compile("billing.*released")])
    holders.get_by_label("Time").fill(f"{datetime.now().year - 1}-01-01T12:00")
    button(holders, "Show holders").click()
    expect(holders).to_contain_text("The journal has no lease on this resource at that time")


def test_a_job_is_found_by_name_and_shows_its_changes_conflicts_and_workers(tenant, open_console, check):
    job = assign(tenant, "refund-7", INVOICE)
    edits = [{"at": "2027-01-05T16:00:00.123Z", "actor": HOSTILE, "columns": ["customers.tier"]}]
    conflicts = [{"resource": CUSTOMER, "read_version": "4", "current_version": "5", "edits": edits}]
    failed = Worker(tenant, job, worker_name="host-a:41")
    receipt(tenant, failed, "rejected", INVOICE, error="stale_version", conflicts=conflicts)
    failed.fail()

    changes = [
        {"resource": INVOICE, "kind": "edited", "columns": ["invoices.status"], "version": "8"},
        {"resource": "billing/invoice/8", "kind": "deleted"},
    ]
    worker = Worker(tenant, job, worker_name="host-b:7")
    receipt(
        tenant,
        worker,
        "completed",
        INVOICE,
        changes=changes,
        change_count=70,
        change_scopes=["billing/invoice/**"],
    )
    worker.release("finish")
    audited(tenant, "assignment.finish")

    page = open_console("/ui/search?q=refund", "auditor")
    expect(region(page, "Jobs").get_by_role("listitem")).to_have_text([re.compile("refund-7.*Finished")])
    expect(region(page, "Runs")).to_have_count(0)
    page.get_by_role("link", name="refund-7").click()

    attempts = page.get_by_role("table", name="Attempts").locator("tbody tr")
    expect(attempts).to_have_text([re.compile("host-b:7.*finished the job"), re.compile("host-a:41.*failed")])
    expect(part(page, "Changed").get_by_role("listitem")).to_contain_text(
        ["68 more resources", f"{INVOICE} edited: invoices.status; version 8", "billing/invoice/8 deleted"]
    )
    expect(region(page, "Conflicts")).to_contain_text(f"{HOSTILE_SHOWN} changed customers.tier")
    expect(part(page, "Leased").get_by_role("listitem")).to_have_text([INVOICE])
    expect(region(page, "Undo")).to_have_count(0)
    check(page, "job-changes")

    navigate(page, "/ui/resources/billing/invoice/8")
    expect(page.locator(".timeline .mark > title")).to_have_text([re.compile(r"refund-7.*\(.*deleted\)")])
    navigate(page, f"/ui/resources/{INVOICE}")
    expect(page.locator(".timeline")).to_contain_text("Held fence")
    expect(page.locator(".timeline")).not_to_contain_text("after waiting")
    expect(page.get_by_role("list", name="Explanations")).to_contain_text(
        f"had changed customers.tier of {CUSTOMER}"
    )


@pytest.mark.matrix
def test_a_denied_job_is_stuck_and_links_to_its_denial(tenant, open_console):
    tenant.set_rules(GATED)
    job = assign(tenant, "roll-out", RELEASE)
    worker = Worker(tenant, job)
    operation = worker.request_approval("deploy", RELEASE)
    tenant.approver.call("POST", f"/v1/approvals/{operation['approval']}/deny", {"reason": "not today"})
    worker.fail()

    page = open_console("/ui/jobs?state=stuck", "approver")
    row = page.get_by_role("table", name="Jobs").locator("tbody tr")
    expect(row).to_contain_text("Stuck: denied")
    expect(row.get_by_role("link", name="Show the denial")).to_have_attribute(
        "href", approval_page(operation)
    )
    row.get_by_role("link", name="roll-out").click()
    expect(region(page, "Why it waits").locator(".remedy")).to_contain_text(["ringfence job cancel"])
    region(page, "History").get_by_role("link", name="denied: not today").click()
    expect(page.get_by_text("Denied by")).to_contain_text("not today")

    navigate(page, "/ui/policies")
    expect(page.locator('[data-label="Rule"]')).to_have_text(["rules[0]"])


@pytest.mark.matrix
def test_a_cancel_and_a_revocation_are_shown_as_such(tenant, open_console):
    run, operation = pending(tenant)
    approver = tenant.approve(operation)["approved_by"]
    tenant.cancel(operation)

    page = open_console(approval_page(operation), "approver")
    expect(page.locator(".page-title .badge")).to_have_text("Canceled")
    expect(page.locator("#content .notice")).to_have_text(
        f"Canceled: a client canceled its operation. It had been approved by {approver}."
    )

    navigate(page, f"/ui/search?q={run.id}")
    expect(region(page, "Runs").locator(".badge")).to_have_text("Active")
    tenant.cluster.cli("run", "revoke", run.id, "--reason=hung", token=tenant.admin.token)
    expect(region(page, "Runs").locator(".badge")).to_have_text("Revoked")


@pytest.mark.matrix
def test_a_waiter_shows_the_lock_delay_that_it_waits_for(tenant, open_console, cleanup):
    lost = holder(tenant, "crashed", INVOICE, lock_delay_ms=60_000).lease
    tenant.admin.call("POST", f"/v1/leases/{lost['id']}/revoke", {"fence": lost["fence"], "reason": "hung"})
    waiting = enqueue(tenant, Run(tenant), INVOICE, cleanup)

    page = open_console(f"/ui/resources/{INVOICE}", "approver")
    delay = re.compile(r"crashed.*lock delay ends\s+in \d+ s", re.DOTALL)
    expect(region(page, "Holders and waiters")).to_contain_text(delay)
    navigate(page, f"/ui/leases/{waiting['id']}")
    expect(region(page, "Why it waits")).to_contain_text(delay)
