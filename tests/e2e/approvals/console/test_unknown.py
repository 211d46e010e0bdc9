"""An approver resolves an unknown outcome, which unblocks its resource."""

import re

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Run
from gateway.http_support import UNKNOWN, result
from harness.gateway import DROP, Reply

from .browser import DESKTOP, PHONE, assert_no_overflow, check_appearance, page_height
from .scenarios import button, definition, part, unknown, unknown_rows
from .tab import navigate


def test_resolving_a_write_unblocks_the_next(open_console, make_agent, upstream):
    agent = make_agent(create='show = ["/title"]')
    page = open_console("/ui/unknown", "approver")
    expect(page.get_by_text("Every outcome is known")).to_be_visible()
    upstream.script(DROP)
    lost = agent.create("lost")
    assert result(lost) == UNKNOWN
    assert agent.update("next").is_client_error

    card = page.get_by_role("article")
    expect(part(card, "Fields that the route selects")).to_contain_text('"title": "disk full"')
    expect(
        card.get_by_text("The body was not recorded, because this write needed no approval")
    ).to_be_visible()
    expect(card).to_contain_text("update tickets/ops/1")
    expect(page).to_have_title("(1 unknown) Unknown outcomes · ringfence")
    card.get_by_role("link", name="create tickets/ops").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("create tickets/ops")

    button(page, "Resolve").click()
    page.get_by_label("Succeeded").check()
    button(page, "Resolve operation").click()
    expect(page.get_by_label("Evidence")).to_be_focused()
    page.get_by_label("Evidence").fill("ticket 4711 exists")
    page.get_by_label("Reference").fill("4711")
    button(page, "Resolve operation").click()
    expect(page.get_by_role("region", name="Result")).to_contain_text("ticket 4711 exists")

    resolved = agent.operation(lost)
    assert (resolved["state"], resolved["result"]["reference"]) == ("succeeded", "4711")
    assert resolved["resolved_by"] == "approver:approver"
    assert result(agent.update("next")) == 200


@pytest.mark.matrix
def test_an_operation_can_be_resolved_as_failed_from_the_list(open_console, tenant):
    operation = unknown(tenant)
    page = open_console("/ui/unknown", "approver")
    button(page, "Resolve").click()
    page.get_by_label("Failed").check()
    page.get_by_label("Evidence").fill("the ledger has no charge")
    button(page, "Resolve operation").click()
    expect(page.get_by_text("Every outcome is known")).to_be_visible()
    assert tenant.state(operation) == "failed"


@pytest.mark.matrix
def test_a_phone_shows_short_rows_and_resolves_one_operation_after_another(open_console, tenant):
    run = Run(tenant, name="billing")
    operations = [run.lose_outcome(f"orders/{number}") for number in range(12)]
    page = open_console("/ui/unknown", "approver", viewport=PHONE)
    expect(page.get_by_text("write orders/11")).to_be_visible()
    assert page_height(page) < 1.5 * PHONE["height"]
    assert_no_overflow(page)
    rows = unknown_rows(page)
    expect(rows.first).to_contain_text(re.compile(r"write orders/0.*billing\s+Blocking"))
    expect(button(page, "Resolve")).to_have_count(0)

    rows.nth(6).click()
    button(page, "Resolve").click()
    page.get_by_label("Failed").check()
    page.get_by_label("Evidence").fill("the ledger has no charge")
    button(page, "Resolve operation").click()
    expect(page.get_by_role("link", name="Next operation")).to_be_focused()
    page.keyboard.press("Enter")
    expect(page.get_by_role("heading", name="write orders/7")).to_be_focused()
    page.get_by_role("link", name="Back to the list").click()
    expect(rows.nth(6)).to_contain_text("Closed")
    expect(page.get_by_text("11 unknown, oldest first")).to_be_visible()
    assert [each for each in operations if tenant.state(each) == "failed"] == [operations[6]]

    page.get_by_label("Filter operations").fill("BILL orders/1")
    expect(rows).to_contain_text(["orders/1", "orders/10", "orders/11"])
    expect(page.get_by_text("3 of 11 unknown")).to_be_visible()
    page.set_viewport_size(DESKTOP)
    expect(page.get_by_role("article", name="write orders/1")).to_be_visible()


@pytest.mark.matrix
def test_an_operation_that_another_approver_resolves_stays_open(open_console, tenant):
    first, _ = (Run(tenant).lose_outcome(f"orders/{number}") for number in range(2))
    page = open_console("/ui/unknown", "approver")
    card = page.get_by_role("article", name="write orders/0")
    expect(button(card, "Resolve")).to_be_enabled()
    resolution = {"state": "succeeded", "evidence": "the ledger has it"}
    tenant.approver.call("POST", f"/v1/operations/{first['id']}/resolve", resolution)
    expect(card).to_contain_text("Resolved by approver:approver")
    expect(button(page, "Resolve")).to_have_count(0)
    button(page, "Clear closed").click()
    expect(page.get_by_role("article", name="write orders/1")).to_be_visible()


@pytest.mark.matrix
def test_the_resolver_sees_the_unconfirmed_response(open_console, make_agent, upstream):
    agent = make_agent()
    upstream.script(
        Reply(202, b"<b>queued</b>\n" + b"as job 7\n" * 50, {"Location": f"{upstream.url}/jobs/7"})
    )
    operation = agent.operation(agent.create())
    page = open_console("/ui/unknown", "approver")

    def expect_response(scope):
        expect(definition(scope, "Status")).to_have_text("202")
        expect(definition(scope, "Location")).to_contain_text("/jobs/7")
        expect(part(scope, "Response body")).to_contain_text("<b>queued</b>")
        expect(scope.get_by_role("link")).to_have_count(0)

    expect_response(part(page, "Unconfirmed response"))
    check_appearance(page, "gateway-unknown")
    navigate(page, f"/ui/operations/{operation['id']}")
    expect_response(page.get_by_role("region", name="Unconfirmed response"))
    expect(page.get_by_role("region", name="Result")).to_have_count(0)
    button(page, "Resolve").click()
    expect_response(part(page.get_by_role("dialog"), "Unconfirmed response"))


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("reply", "description"),
    [
        (Reply(202, b"\xff" * 10), "Binary, 10 bytes"),
        pytest.param(
            Reply(200, chunks=[b"{"], truncated=True), "Did not arrive completely", marks=pytest.mark.matrix
        ),
    ],
    ids=["binary", "incomplete"],
)
def test_a_response_body_that_is_not_text_is_described(
    open_console, make_agent, upstream, reply, description
):
    upstream.script(reply)
    assert result(make_agent().create()) == UNKNOWN
    response = part(open_console("/ui/unknown", "approver"), "Unconfirmed response")
    expect(definition(response, "Body")).to_contain_text(description)
