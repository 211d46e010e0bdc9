"""Absolute times are in the viewer's zone, and name it."""

from datetime import datetime, timedelta

import pytest
from playwright.sync_api import expect

from .scenarios import approval_page, definition, pending


@pytest.mark.parametrize(
    ("zone", "minutes", "name"),
    [
        ("Asia/Kolkata", 330, "UTC+5:30"),
        pytest.param("Pacific/Marquesas", -570, "UTC-9:30", marks=pytest.mark.matrix),
        pytest.param("UTC", 0, "UTC", marks=pytest.mark.matrix),
    ],
)
def test_a_time_names_its_zone(open_console, tenant, zone, minutes, name):
    _, operation = pending(tenant)
    requested_at = tenant.approver.call("GET", f"/v1/approvals/{operation['approval']}")["requested_at"]
    local = datetime.fromisoformat(requested_at.removesuffix("Z")) + timedelta(minutes=minutes)
    page = open_console(approval_page(operation), "approver", timezone_id=zone)
    expect(definition(page, "Requested at")).to_have_text(f"{local:%Y-%m-%d %H:%M:%S} {name}")
    expect(page.locator(".time-zone")).to_have_text(f"Times in {name}")
