"""A list that is cut says so, and a page that has become empty is not taken for an empty list."""

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Run
from jobs.workers.plain_worker import assign

from .history import ORDER, audited, crowd, enqueue, holder
from .scenarios import approval_page, button, pending, region
from .tab import navigate, refresh

pytestmark = pytest.mark.matrix


def test_a_long_queue_is_counted_and_its_emptied_page_is_left(tenant, open_console, cleanup):
    holder(tenant, "holder", ORDER)
    crowd(tenant, ORDER, 100, cleanup)
    last = Run(tenant, name="last")
    lease = enqueue(tenant, last, ORDER, cleanup)

    page = open_console(f"/ui/leases/{lease['id']}", "approver")
    expect(region(page, "Why it waits")).to_contain_text("the first 10 of the 101 leases ahead")

    navigate(page, "/ui/leases")
    queue = region(page, "Who blocks whom")
    button(queue, "Next").click()
    expect(queue.locator(".blocked")).to_contain_text(["last"])
    last.api.call("DELETE", f"/v1/leases/{lease['id']}")
    refresh(page)
    expect(button(queue, "Show all 100 waiters")).to_be_visible()


def test_a_search_finds_every_job_with_a_word_in_its_name(tenant, open_console):
    for number in range(14):
        assign(tenant, f"Refund-{number}")
    assign(tenant, "ship")

    page = open_console("/ui/search?q=refund", "approver")
    expect(region(page, "Jobs")).to_contain_text("5 of 14 results")
    expect(region(page, "Runs")).to_have_count(0)
    expect(page.locator("#content .notice")).to_have_count(0)


def test_a_search_says_that_it_has_not_read_every_job(tenant, open_console):
    assign(tenant, "refund")
    page = open_console("/ui", "approver")
    # Assigning this many jobs would take long.
    [job] = tenant.approver.call("GET", "/v1/assignments")["items"]
    newest = {"items": [job | {"job": "ship"}] * 1000, "next_cursor": "more"}
    page.route("**/v1/assignments?order=desc*", lambda route: route.fulfill(json=newest))

    navigate(page, "/ui/search?q=fund")
    expect(page.locator("#content .notice")).to_contain_text("Only the newest 1,000 jobs were searched")
    expect(region(page, "Jobs").get_by_role("link")).to_have_text(["refund"])


def test_a_request_says_that_it_has_more_rivals_than_it_lists(tenant, open_console):
    operations = [pending(tenant)[1] for _ in range(21)]
    page = open_console(approval_page(operations[0]), "approver")
    expect(page.locator("#content")).to_contain_text("Only the oldest 20 requests were read")


def test_a_truncated_history_says_so(tenant, open_console, cleanup):
    holder(tenant, "holder", ORDER)
    late = Run(tenant)
    lease = enqueue(tenant, late, ORDER, cleanup)
    late.api.call("DELETE", f"/v1/leases/{lease['id']}")
    at = audited(tenant, "lease.release")["at"]

    page = open_console("/ui", "auditor")
    page.route(
        "**/v1/history?*", lambda route: route.fulfill(json=route.fetch().json() | {"truncated": True})
    )
    navigate(page, f"/ui/runs/{late.id}")
    expect(region(page, "Earlier waits")).to_contain_text("Older waits may be missing")
    navigate(page, f"/ui/resources/{ORDER}?at={at}")
    expect(region(page, "Holders at an earlier time")).to_contain_text("Holders may be missing")
