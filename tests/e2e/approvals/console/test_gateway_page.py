"""The Gateway page: upstreams, the freeze and recent rejections."""

import re
from dataclasses import replace

import pytest
from playwright.sync_api import expect

from gateway.http_support import APPROVAL, TICKETS, result

from .browser import check_appearance
from .scenarios import button

UNROUTED = "/tracker/admin/&lt;users"


def rows(page, table):
    return page.get_by_role("table", name=table).locator("tbody tr")


def test_rejections_of_all_replicas_are_counted_together(make_agent, open_console):
    first = make_agent()
    first.release()
    second = replace(first, gateway=make_agent().gateway)
    errors = {result(agent.send("POST", f"{UNROUTED}?secret=1", {}))[1] for agent in (first, first, second)}
    page = open_console("/ui", "auditor")
    page.get_by_role("link", name="Gateway").click()

    expect(rows(page, "Replicas")).to_have_count(2)
    expect(rows(page, "Upstreams")).to_have_text([re.compile(r"tracker\s*HTTPExplicitBy policy5All")])
    expect(page.get_by_text("The replicas disagree")).to_have_count(0)
    rejections = rows(page, "Recent rejections")
    expect(rejections).to_have_text([re.compile(f"3 times.*POST .*admin/&lt;users.*{errors.pop()}.+")])
    expect(rejections).not_to_contain_text("secret=1")
    rejections.get_by_title(first.run.id).click()
    expect(page).to_have_url(re.compile(f"/ui/runs/{first.run.id}$"))


@pytest.mark.matrix
def test_replicas_that_disagree_are_flagged(make_agent, open_console):
    agent = make_agent()
    agent.release()
    make_agent(APPROVAL)
    for number in range(16):
        agent.send("DELETE", f"{TICKETS}/{number}")
    refused = agent.create()
    page = open_console("/ui/gateway", "auditor", "admin")

    expect(page.get_by_text("The replicas disagree about tracker")).to_be_visible()
    for approval in ("By policy", "Every write"):
        expect(rows(page, "Upstreams").filter(has_text=approval)).to_contain_text("Only 1 of 2")
    expect(rows(page, "Recent rejections").first).to_contain_text(refused.json()["detail"])
    expect(rows(page, "Recent rejections")).to_have_count(15)
    check_appearance(page, "gateway")
    button(page, "Show all 17").click()
    expect(rows(page, "Recent rejections")).to_have_count(17)


@pytest.mark.matrix
def test_a_tenant_without_a_gateway_sees_the_freeze_and_what_to_do(open_console):
    page = open_console("/ui/gateway", "auditor", "admin")
    expect(page.get_by_text("No gateway is reporting")).to_be_visible()
    expect(page.locator(".tiles")).to_contain_text("Not frozen")
    check_appearance(page, "gateway-empty")
    button(page, "Freeze agents").click()
    page.get_by_label("Reason").fill("incident 7")
    page.keyboard.press("Enter")
    expect(page.locator(".tiles")).to_contain_text("Frozenincident 7")


@pytest.mark.matrix
def test_the_page_names_the_role_that_it_needs(open_console):
    page = open_console("/ui/gateway", "approver")
    expect(page.locator(".empty")).to_contain_text(re.compile("cannot see the gateway.*auditor", re.DOTALL))
