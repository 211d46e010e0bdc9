"""An agent's text cannot hide anything from the approver, or run in the page."""

import json

from playwright.sync_api import expect

from approvals.rules.tenant import Run

from .browser import PHONE, assert_no_overflow
from .scenarios import approval_page, button, open_request, pending, request_rows, unknown, unknown_rows
from .tab import navigate

MARKUP = "<img src=x onerror=alert(1)><b>bold</b>"
INVISIBLE = "\u202e\u2066\u200b\u00ad\u00a0\u2028\u3164\ufe0f\u2800\U000e0041"
ESCAPED = "".join(f"\\u{{{ord(character):x}}}" for character in INVISIBLE)


def test_markup_and_invisible_characters_are_shown_as_text(open_console, tenant):
    hostile = MARKUP + INVISIBLE
    command = {"artifact": hostile, hostile: ["\x1b[2K\x7f\x85"]}
    lost = unknown(tenant, name=hostile, command=command)
    _, waiting = pending(tenant, name=hostile, command=command)
    page = open_console("/ui", "approver", viewport=PHONE)
    expect(request_rows(page).locator(".request-origin")).to_contain_text(MARKUP + ESCAPED)
    assert_no_overflow(page)
    navigate(page, "/ui/unknown")
    expect(unknown_rows(page)).to_contain_text(MARKUP + ESCAPED)
    assert_no_overflow(page)
    inbox = f"/ui?open={waiting['approval']}"
    for path in (
        inbox,
        approval_page(waiting),
        f"/ui/unknown?open={lost['id']}",
        f"/ui/operations/{lost['id']}",
    ):
        navigate(page, path)
        expect(page.locator(".run-link")).to_contain_text(MARKUP + ESCAPED)
        expect(page.locator(".json")).to_contain_text(f'"{MARKUP}{ESCAPED}": [')
        expect(page.locator(".json")).to_contain_text(r"\u001b[2K\u{7f}\u{85}")
        expect(page.locator("main img, main b")).to_have_count(0)
        assert not set(INVISIBLE) & set(page.locator("html").text_content())
        assert_no_overflow(page)


def test_a_long_command_is_shown_in_full(open_console, tenant):
    script = "x" * 8000 + " " * 2000 + "; drop everything"
    command = {"artifact": "1.2.3", "cents": 2**53 - 1, "rate": 0.1, "script": script}
    pending(tenant, command=command)
    page = open_console("/ui", "approver", viewport=PHONE)
    button(open_request(page), "Approve").click()
    expect(page.locator(".json")).to_have_count(2)
    for view in page.locator(".json").all():
        assert json.loads(view.text_content()) == command
        assert view.evaluate("(view) => view.scrollHeight <= view.clientHeight + 1")
    assert_no_overflow(page)


def test_a_large_integer_is_not_rounded(open_console, tenant):
    run = Run(tenant).acquire()
    operation = run.claim()
    run.start(operation)
    run.complete(operation, result={"body": {"id": 2**53 + 1}})
    page = open_console(f"/ui/operations/{operation['id']}", "auditor")
    expect(page.get_by_role("region", name="Result")).to_contain_text(f'"id": {2**53 + 1}')
