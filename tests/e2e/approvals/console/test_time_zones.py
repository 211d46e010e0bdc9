"""Absolute times are in the viewer's zone, and name it. Events and the cluster's sentences are in words."""

import re
from datetime import datetime, timedelta

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Run
from harness import REPOSITORY

from .history import ORDER, enqueue, holder, release
from .scenarios import approval_page, definition, pending, region


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("zone", "minutes", "name"),
    [
        ("Asia/Kolkata", 330, "UTC+5:30"),
        ("Pacific/Marquesas", -570, "UTC-9:30"),
        ("UTC", 0, "UTC"),
    ],
)
def test_a_time_names_its_zone(open_console, tenant, zone, minutes, name):
    _, operation = pending(tenant)
    requested_at = tenant.approver.call("GET", f"/v1/approvals/{operation['approval']}")["requested_at"]
    local = datetime.fromisoformat(requested_at.removesuffix("Z")) + timedelta(minutes=minutes)
    page = open_console(approval_page(operation), "approver", timezone_id=zone)
    expect(definition(page, "Requested at")).to_have_text(f"{local:%Y-%m-%d %H:%M:%S} {name}")
    expect(page.locator(".time-zone")).to_have_text(f"Times in {name}")


@pytest.mark.matrix
def test_a_runs_page_has_each_event_once_in_words_and_in_the_viewers_zone(open_console, tenant, cleanup):
    first, run = holder(tenant, "first", ORDER), Run(tenant, name="second")
    enqueue(tenant, run, ORDER, cleanup)
    release(first)
    tenant.orchestrator.call("POST", f"/v1/runs/{run.id}/extend", {"by_ms": 600_000})

    page = open_console(f"/ui/runs/{run.id}", "auditor", timezone_id="Asia/Kolkata")
    events = ["Run extended", "Lease granted", "Joined the wait queue", "Lease requested", "Run created"]
    expect(region(page, "Journal").locator(".record-event")).to_have_text(events)
    expect(region(page, "Journal")).to_contain_text("by 10 min")
    expect(region(page, "Earlier waits")).to_contain_text(
        re.compile(r"second waited .* from [-\d]+ [:\d]+ UTC\+5:30")
    )
    expect(page.locator("#content")).not_to_contain_text(re.compile(r"`|\dZ\b"))


def test_every_event_of_a_tenant_has_a_description():
    sources = "".join(path.read_text() for path in (REPOSITORY / "src/audit/record").glob("*.rs"))
    events = set(re.findall(r'"((?!cluster\.)[a-z]+\.[a-z_]+)"', sources))
    descriptions = (REPOSITORY / "crates/console/web/explore/records.js").read_text()
    assert "run.extend" in events
    assert {event for event in events if f'"{event}"' not in descriptions} == set()
