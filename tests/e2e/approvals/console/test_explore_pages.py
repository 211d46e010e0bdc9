"""Isolation, untrusted text and appearance of the lease, timeline, run and activity pages."""

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Run, Tenant

from .browser import check_appearance
from .history import HOSTILE, HOSTILE_SHOWN, POLICY, collide, enqueue, receipt
from .tab import navigate

KEY = "update-7f3a9c1e"
NEEDS_AUDITOR = "Your role cannot see"


def populate(tenant, cleanup, text):
    """Create data for every page, with `text` wherever an agent or a target can put it. Return the paths."""
    _, run = collide(tenant, cleanup, successor=text)
    lease = run.api.acquire("release/prod-eu", purpose=text)
    enqueue(tenant, Run(tenant, name=text, labels={"team": text}), "release/prod-eu", cleanup)
    operation = run.claim(KEY, resource=POLICY, action="update")
    run.start(operation)
    receipt(tenant, run, "completed", operation=operation["id"], resulting_etag="43", provider_reference=text)
    receipt(tenant, run, "rejected", operation=operation["id"], error=text)
    return {
        "leases": "/ui/leases?open=release/,notification-policy/",
        "lease": f"/ui/leases/{lease['id']}",
        "resource": f"/ui/resources/{POLICY}",
        "runs": "/ui/runs",
        "run": f"/ui/runs/{run.id}",
        "activity": f"/ui/activity?resource={POLICY}",
        "verdict": f"/ui/activity?key={KEY}",
    }


def visit(page, path, text):
    """Navigate without a page load, and wait until the page shows `text`."""
    navigate(page, path)
    content = page.locator("#content")
    expect(content).to_contain_text(text)
    expect(content.locator(".loading")).to_have_count(0)
    return content


def test_untrusted_text_is_visible_and_inert(tenant, open_console, cleanup):
    paths = populate(tenant, cleanup, HOSTILE)
    page = open_console("/ui/runs", "admin", "auditor")
    for name, path in paths.items():
        content = visit(page, path, HOSTILE_SHOWN)
        if name == "resource":
            expect(page.get_by_role("img", name=f"“{HOSTILE_SHOWN}” held fence")).to_be_visible()
        expect(content.locator("img")).to_have_count(0)
        assert not {"\u202e", "\u200b"} & set(page.content()), name


@pytest.mark.matrix
def test_another_tenant_sees_nothing(cluster, tenant, open_console, cleanup):
    paths = populate(tenant, cleanup, "confidential")
    page = open_console("/ui/runs", "admin", "auditor", tenant=Tenant(cluster))
    empty = {
        "leases": "No leases are held",
        "lease": "This lease is not available",
        "resource": "No leases or writes recorded",
        "runs": "No runs",
        "run": "This run is not available",
        "activity": "No records",
        "verdict": "No record found",
    }
    for name, path in paths.items():
        expect(visit(page, path, empty[name])).not_to_contain_text("confidential")


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("role", "actions"),
    [
        ("auditor", {}),
        ("approver", {"leases": {"Freeze agents"}}),
        (
            "admin",
            {
                "leases": {"Freeze agents", "Revoke", "Break glass"},
                "lease": {"Revoke"},
                "resource": {"Revoke", "Break glass"},
                "run": {"Revoke run"},
            },
        ),
    ],
)
def test_role_sees_only_its_actions_and_data(tenant, open_console, cleanup, role, actions):
    paths = populate(tenant, cleanup, "deployer")
    page = open_console("/ui/runs", role)
    for name, path in paths.items():
        is_denied = role != "auditor" and name in ("resource", "run", "activity", "verdict")
        content = visit(page, path, NEEDS_AUDITOR if is_denied else "deployer")
        if name not in ("activity", "verdict"):
            expect(content).to_contain_text("deployer")
        if is_denied:
            expect(content).not_to_contain_text("stale_fence")
        if "Freeze agents" in actions.get(name, ()):
            expect(content.get_by_role("button", name="Freeze agents")).to_be_visible()
        assert set(content.locator("button.danger").all_inner_texts()) == actions.get(name, set()), name


@pytest.mark.matrix
@pytest.mark.parametrize(
    "text", ["W" * 200, pytest.param("deploy checkout 1.4.2", marks=pytest.mark.long)], ids=["wide", "plain"]
)
def test_pages_are_accessible_and_fit_a_phone(tenant, open_console, cleanup, text):
    paths = populate(tenant, cleanup, text)
    page = open_console("/ui/runs", "admin", "auditor")
    for name, path in paths.items():
        visit(page, path, text)
        check_appearance(page, f"{name}-{len(text)}")
    visit(page, paths["resource"], text)
    page.get_by_role("button", name="Table").click()
    check_appearance(page, f"timeline-table-{len(text)}")
    page.get_by_role("button", name="Break glass").click()
    expect(page.get_by_role("dialog")).to_contain_text("This ends 1 lease")
    check_appearance(page, f"break-glass-{len(text)}")
