"""An approver resolves an unknown outcome, which unblocks its resource."""

from playwright.sync_api import expect

from gateway.http_support import UNKNOWN, result
from harness.gateway import DROP

from .scenarios import button, unknown


def test_resolving_a_write_unblocks_the_next(open_console, make_agent, upstream):
    agent = make_agent(create='show = ["/title"]')
    page = open_console("/ui/unknown", "approver")
    expect(page.get_by_text("Every outcome is known")).to_be_visible()
    upstream.script(DROP)
    lost = agent.create("lost")
    assert result(lost) == UNKNOWN
    assert agent.update("next").is_client_error

    card = page.get_by_role("article")
    expect(card).to_contain_text('"title": "disk full"')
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


def test_an_operation_can_be_resolved_as_failed_from_the_list(open_console, tenant):
    operation = unknown(tenant)
    page = open_console("/ui/unknown", "approver")
    button(page, "Resolve").click()
    page.get_by_label("Failed").check()
    page.get_by_label("Evidence").fill("the ledger has no charge")
    button(page, "Resolve operation").click()
    expect(page.get_by_text("Every outcome is known")).to_be_visible()
    assert tenant.state(operation) == "failed"
