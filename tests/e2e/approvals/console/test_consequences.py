"""A dialog states all that its action does, and a page shows who has taken it."""

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Run
from jobs.workers.plain_worker import Worker, assign, read

from .browser import check_appearance
from .history import HOSTILE, HOSTILE_SHOWN, ORDER, audited, enqueue, holder
from .scenarios import approval_page, button, definition, pending, unknown
from .tab import navigate

pytestmark = pytest.mark.matrix

CANCELS = "This cancels the job ship-7. It has applied 1 write."


def half_done(tenant):
    job = assign(tenant, "ship-7", ORDER)
    worker = Worker(tenant, job)
    worker.write("pay")
    return job, worker


@pytest.mark.parametrize(
    ("opener", "label", "means"),
    [
        ("Revoke the lease", "Revoke lease", " by revoking its lease"),
        ("Break glass", "Break glass", " by break-glass"),
        ("Revoke run", "Revoke run", ""),
    ],
    ids=["lease", "break-glass", "run"],
)
def test_a_cancellation_is_announced_and_attributed(tenant, open_console, cleanup, opener, label, means):
    job, _ = half_done(tenant)
    enqueue(tenant, Run(tenant), ORDER, cleanup)
    page = open_console(f"/ui/runs/{job}" if opener == "Revoke run" else "/ui/leases", "admin", "auditor")
    dialog = page.get_by_role("dialog")

    page.get_by_role("button", name=opener).click()
    expect(dialog).to_contain_text(CANCELS)
    dialog.get_by_label("Reason").fill(HOSTILE)
    if not means:
        check_appearance(page, "cancel-dialog")
    button(dialog, label).click()
    expect(dialog).to_have_count(0)
    assert read(tenant, job)["state"] == "canceled"

    navigate(page, f"/ui/jobs/{job}")
    notice = page.locator("#content .notice")
    expect(notice).to_contain_text(f"admin:admin canceled the job{means} at ")
    expect(notice).to_contain_text(HOSTILE_SHOWN)


def test_a_revocation_that_spares_the_job_announces_no_cancellation(tenant, open_console):
    job, worker = half_done(tenant)
    namesake = holder(tenant, "ship-7", "orders/7").lease
    page = open_console(f"/ui/leases/{namesake['id']}", "admin")
    dialog = page.get_by_role("dialog")

    page.get_by_role("button", name="Revoke the lease").click()
    expect(button(dialog, "Revoke lease")).to_be_enabled()
    expect(dialog).not_to_contain_text("job")

    navigate(page, f"/ui/runs/{worker.id}")
    button(page, "Revoke run").click()
    expect(dialog).to_contain_text("This ends only one attempt at the job ship-7")
    dialog.get_by_label("Reason").fill("hung")
    button(dialog, "Revoke run").click()
    expect(dialog).to_have_count(0)
    assert read(tenant, job)["state"] == "reserved"


def test_a_viewer_without_the_journal_sees_the_reason_of_a_cancellation(tenant, open_console):
    job, _ = half_done(tenant)
    tenant.admin.call("POST", f"/v1/runs/{job}/revoke", {"reason": "wrong order"})
    page = open_console(f"/ui/jobs/{job}", "approver")
    expect(page.locator("#content .notice")).to_contain_text("The job was canceled: wrong order. To see who")


def test_a_resolution_records_the_result_as_it_was_typed(tenant, open_console):
    operation = unknown(tenant)
    page = open_console(f"/ui/operations/{operation['id']}", "approver")
    button(page, "Resolve").click()
    page.get_by_label("Succeeded").check()
    page.get_by_label("Evidence").fill("the ledger has it")

    page.get_by_label("Result as JSON").fill("ch_81")
    expect(page.locator("textarea:invalid")).to_have_count(1)
    page.get_by_label("Result as JSON").fill('{"charge": 9007199254740993}')
    button(page, "Resolve operation").click()
    audited(tenant, "operation.resolve")
    resolved = tenant.approver.call("GET", f"/v1/operations/{operation['id']}")
    assert resolved["result"]["body"] == {"charge": 9007199254740993}


def test_a_decision_states_its_extent(tenant, open_console):
    _, operation = pending(tenant, covers=["release/prod-eu/**"])
    page = open_console(approval_page(operation), "approver")
    dialog = page.get_by_role("dialog")

    button(page, "Approve").click()
    expect(definition(dialog, "Also covers")).to_have_text("release/prod-eu/**")
    button(dialog, "Cancel").click()
    button(page, "Deny").click()
    expect(dialog).to_contain_text("a retry gets the same denial")
