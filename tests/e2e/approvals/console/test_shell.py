"""Sign-in, sign-out and the frame around the pages."""

from urllib.parse import urlencode

import pytest
from playwright.sync_api import expect

from harness.selection import first_in_ci

from .browser import PHONE, sign_in_code
from .scenarios import approval_page, button, pending


def sign_in(page, token):
    page.get_by_label("Token").fill(token)
    button(page, "Sign in").click()


def test_a_token_signs_in_to_the_requested_page_until_sign_out(new_page, tenant, cluster):
    _, operation = pending(tenant)
    page = new_page(base_url=cluster.urls[0])
    page.goto(approval_page(operation))
    sign_in(page, "not-a-token")
    expect(page.get_by_role("alert")).to_contain_text("unknown, expired or revoked")
    sign_in(page, tenant.approver.token)
    expect(page).to_have_url(approval_page(operation))
    expect(page.locator(".account")).to_contain_text(tenant.name)
    assert page.evaluate("[document.cookie, localStorage.length, sessionStorage.length]") == ["", 0, 0]

    button(page, "Sign out").click()
    expect(page).to_have_url("/ui/sign-in")
    page.goto("/ui")
    expect(page.get_by_label("Token")).to_be_visible()


@pytest.mark.matrix
def test_a_link_works_once_and_leaves_the_address_bar(new_page, tenant, cluster):
    link = f"{cluster.urls[0]}/ui/sign-in#code={sign_in_code(tenant, 'approver')}"
    first, second = new_page(), new_page()
    first.goto(link)
    expect(first).to_have_url(f"{cluster.urls[0]}/ui")
    second.goto(link)
    expect(second.get_by_role("alert")).to_contain_text("already used")
    assert second.url == f"{cluster.urls[0]}/ui/sign-in"


@pytest.mark.parametrize(
    "target", first_in_ci("http://{other}/ui/runs", "//{other}", "/ui/../metrics", "/uix", "/ui/auth/oidc")
)
def test_sign_in_continues_only_to_console_pages(open_console, upstream, target):
    page = open_console("/ui", "approver")
    target = target.format(other=upstream.url.removeprefix("http://"))
    page.goto(f"/ui/sign-in?{urlencode({'next': target})}")
    expect(page).to_have_url("/ui")


@pytest.mark.matrix
def test_revoking_the_token_ends_the_session(open_console, tenant):
    pending(tenant)
    page = open_console("/ui", "approver", fresh=True)
    expect(page.get_by_role("article")).to_be_visible()
    tenant.delete_approver()
    expect(page.get_by_role("alert")).to_contain_text("Your session has ended")
    expect(page.get_by_role("article")).to_have_count(0)


@pytest.mark.matrix
def test_the_theme_is_kept(open_console):
    page = open_console("/ui", "auditor", color_scheme="light", fresh=True)
    page.get_by_label("Theme").select_option("dark")
    page.reload()
    expect(page.get_by_label("Theme")).to_have_value("dark")
    expect(page.locator("body")).to_have_css("background-color", "rgb(14, 17, 22)")


def test_a_freeze_is_shown_on_every_page(open_console, tenant):
    page = open_console("/ui/nowhere", "auditor", viewport=PHONE)
    expect(page.get_by_role("heading", name="Page not found")).to_be_visible()
    tenant.admin.call("POST", "/v1/gateway/freeze", {"frozen": True, "reason": "incident 7"})
    expect(page.locator(".banners")).to_contain_text("incident 7")
    button(page, "Menu").click()
    page.get_by_role("link", name="Policies").click()
    expect(page.get_by_text("This tenant has no rules")).to_be_visible()
    expect(page.get_by_role("navigation", name="Main")).to_be_hidden()
    expect(page.locator(".banners")).to_contain_text("incident 7")
