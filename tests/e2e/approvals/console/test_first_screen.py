"""An approver sees a request's values and its buttons without scrolling."""

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Run

from .browser import PHONE, assert_no_overflow
from .scenarios import RULE, approval_page, button, request_rows, unknown
from .tab import navigate

LAPTOP = {"width": 1280, "height": 640}
REFUND = {"customer": "cus_" + "N9x" * 30, "reason": "charged twice in March", "total": 125_000}
IS_WHOLE = "(text) => text.scrollWidth <= text.clientWidth && text.scrollHeight <= text.clientHeight + 1"

pytestmark = [
    pytest.mark.matrix,
    pytest.mark.parametrize("viewport", [LAPTOP, PHONE], ids=["laptop", "phone"]),
]


@pytest.fixture
def refund(tenant):
    tenant.set_rules(
        RULE | {"scope": "orders/**", "actions": ["refund"], "show": [f"/{name}" for name in REFUND]}
    )
    run = Run(tenant, name="support").acquire("orders/eu/1042")
    return run.claim(resource="orders/eu/1042", action="refund", command=REFUND)


@pytest.mark.usefixtures("refund")
def test_a_row_shows_the_amount_after_long_values(open_console, viewport):
    page = open_console("/ui", "approver", viewport=viewport)
    effect = request_rows(page).locator(".request-effect")
    expect(effect).to_contain_text("125000")
    assert effect.evaluate(IS_WHOLE)
    assert_no_overflow(page)


def test_the_decision_is_in_view(open_console, tenant, refund, viewport):
    page = open_console("/ui", "approver", viewport=viewport)
    for path, name in (
        (f"/ui/unknown?open={unknown(tenant)['id']}", "Resolve"),
        (approval_page(refund), "Approve"),
        (f"/ui?open={refund['approval']}", "Approve"),
    ):
        navigate(page, path)
        expect(button(page, name)).to_be_in_viewport(ratio=1)
    button(page, "Approve").click()
    expect(button(page, "Approve operation")).to_be_in_viewport(ratio=1)
