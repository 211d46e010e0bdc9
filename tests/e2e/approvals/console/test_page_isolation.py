"""The approver's pages show only the viewer's tenant, and offer only what the viewer's role allows."""

import re

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Tenant

from .scenarios import approval_page, pending, unknown
from .tab import navigate

ACTIONS = re.compile("Approve|Deny|Resolve")


@pytest.fixture
def pages(tenant):
    """Each page with the text that only this tenant may see."""
    lost, (_, waiting) = unknown(tenant), pending(tenant)
    return {
        "/ui": "release/prod-eu",
        approval_page(waiting): "release/prod-eu",
        "/ui/unknown": "orders/7",
        f"/ui/operations/{lost['id']}": "orders/7",
        "/ui/policies": "release/**",
    }


@pytest.mark.parametrize("role", ["admin", pytest.param("auditor", marks=pytest.mark.matrix)])
def test_other_roles_can_read_but_not_decide(open_console, pages, role):
    page = open_console("/ui/cluster", role)
    expect(page.get_by_text("1 of 1 voters reachable")).to_be_visible()
    for path, text in pages.items():
        navigate(page, path)
        expect(page.locator(".loaded")).to_contain_text(text)
        expect(page.get_by_role("button", name=ACTIONS)).to_have_count(0)


def test_another_tenant_sees_nothing(open_console, pages, cluster, tenant):
    page = open_console("/ui/cluster", "approver", "admin", "auditor", tenant=Tenant(cluster))
    expect(page.get_by_text("1 of 1 voters reachable")).to_be_visible()
    expect(page.locator("body")).not_to_contain_text(tenant.name)
    for path, text in pages.items():
        navigate(page, path)
        expect(page.locator(".empty-title")).to_have_text(re.compile("Nothing|Not found|is known|no rules"))
        expect(page.locator("body")).not_to_contain_text(text)
        expect(page.locator(".count")).to_have_count(0)


def test_the_operator_sees_only_the_cluster(open_console, pages):
    page = open_console("/ui", "operator")
    expect(page.get_by_role("navigation", name="Main").get_by_role("link")).to_have_text(["Cluster"])
    expect(page.get_by_role("table", name="Nodes").get_by_text("Leader")).to_have_count(1)
    for path in pages.keys() - {"/ui"}:
        navigate(page, path)
        expect(page.get_by_text("The operator has no tenant")).to_be_visible()
