"""The console under a path prefix, behind nginx."""

import re

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Tenant
from guard.sql.proxies import nginx

from .browser import sign_in_code
from .scenarios import approval_page, approve, button, pending

PREFIX = "/tools/ringfence"
ADDRESSES = """[...document.querySelectorAll("[href], [src]")]
    .map((element) => element.getAttribute("href") ?? element.getAttribute("src"))"""


@pytest.fixture
def serve(make_cluster, cleanup):
    """Start a node behind an nginx that serves only the prefix. Return a tenant and `console.url`."""

    def serve(strips):
        cluster = make_cluster(1, start=False)
        [node] = cluster.nodes
        location = f"location {PREFIX}/ {{ proxy_pass {node.url}{'/' if strips else ''}; }}"
        url = cleanup.enter_context(nginx(f"{location} location / {{ return 404; }}")) + PREFIX
        node.config["console.url"] = url
        return Tenant(cluster.start()), url

    return serve


@pytest.mark.long
@pytest.mark.parametrize(
    "strips", [True, pytest.param(False, marks=pytest.mark.matrix)], ids=["stripped", "kept"]
)
def test_the_console_stays_below_the_prefix(serve, new_page, strips):
    tenant, url = serve(strips)
    _, operation = pending(tenant)
    page, requests = new_page(), []
    page.on("request", lambda request: requests.append(request.url))

    page.goto(url + approval_page(operation))
    expect(page).to_have_url(re.compile(rf"^{url}/ui/sign-in\?next=%2Fui%2Fapprovals"))
    page.get_by_label("Token").fill(tenant.approver.token)
    page.keyboard.press("Enter")
    expect(page).to_have_url(url + approval_page(operation))
    assert [cookie["path"] for cookie in page.context.cookies()] == [f"{PREFIX}/ui"]
    approve(page)
    expect(page.get_by_text("Approved by")).to_be_visible()
    assert [each for each in page.evaluate(ADDRESSES) if not each.startswith((f"{PREFIX}/ui", "#"))] == []

    page.evaluate("window.isSameDocument = true")
    page.get_by_role("navigation", name="Main").get_by_role("link", name="Runs").click()
    expect(page).to_have_url(f"{url}/ui/runs")
    expect(page.get_by_role("heading", level=1)).to_have_text("Runs")
    page.go_back()
    expect(page.get_by_text("Approved by")).to_be_visible()
    assert page.evaluate("window.isSameDocument")
    page.reload()
    expect(page.get_by_text("Approved by")).to_be_visible()

    button(page, "Sign out").click()
    expect(page).to_have_url(f"{url}/ui/sign-in")
    assert page.context.cookies() == []

    link = tenant.cluster.cli("ui", "--page", "/ui/leases?q=prod", token=tenant.admin.token).stdout.strip()
    assert link.startswith(f"{url}/ui/sign-in?")
    page.goto(link)
    expect(page.get_by_label("Search scopes")).to_have_value("prod")
    expect(page).to_have_url(f"{url}/ui/leases?q=prod")
    assert [request for request in requests if not request.startswith(f"{url}/ui")] == []


@pytest.mark.matrix
def test_a_node_that_is_opened_directly_adds_the_prefix(serve, new_page):
    tenant, _ = serve(strips=True)
    [node] = tenant.cluster.urls
    page = new_page()
    page.goto(f"{node}/ui/sign-in?next=/ui/runs#code={sign_in_code(tenant, 'admin')}")
    expect(page).to_have_url(f"{node}{PREFIX}/ui/runs")
    page.goto(f"{node}/ui/leases?q=prod")
    expect(page.get_by_label("Search scopes")).to_have_value("prod")
    expect(page).to_have_url(f"{node}{PREFIX}/ui/leases?q=prod")
