"""The resource tree, the wait queue, and the actions that end leases."""

import re

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Run, Tenant

from .browser import check_appearance
from .history import audited, enqueue, holder, read_lease, release
from .scenarios import RULE, approval_page, button, definition, pending, region
from .tab import navigate

RELEASE = "release/prod-eu"


def confirm(page, label, reason):
    """Confirm the open dialog, after checking that it insists on a reason."""
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("button", name=label).click()
    expect(dialog.locator("input:invalid")).to_have_count(1)
    dialog.get_by_label("Reason").fill(reason)
    dialog.get_by_role("button", name=label).click()
    expect(dialog).to_have_count(0)


@pytest.mark.matrix
def test_tree_expands_by_keyboard_searches_and_pages(tenant, open_console):
    bulk = Run(tenant, name="importer")
    write_set = [{"scope": f"orders/eu/{number:03}", "mode": "shared"} for number in range(120)]
    bulk.api.call("POST", "/v1/leases", {"write_set": write_set, "ttl_ms": 300_000})
    deployer = holder(tenant, "deployer", RELEASE, purpose="roll out 1.4.2")
    page = open_console("/ui/leases", "approver")
    requests = []
    page.on("request", lambda request: requests.append(request.url))
    leaves = page.locator(".tree-leaf")

    expect(page.locator(".tree-group").first).to_contain_text("100+ held")
    page.get_by_role("button", name="orders/").focus()
    page.keyboard.press("ArrowDown")
    page.keyboard.press("ArrowRight")
    for text in (
        "prod-eu",
        "deployer",
        f"fence {deployer.lease['fence']}",
        "exclusive",
        "roll out 1.4.2",
        "left",
    ):
        expect(leaves).to_contain_text(text)
    page.reload()
    page.get_by_role("link", name="prod-eu").focus()
    page.keyboard.press("ArrowLeft")
    page.keyboard.press("Enter")
    expect(leaves).to_have_count(0)

    page.get_by_label("Search scopes").fill("EU/0")
    expect(page).to_have_url(re.compile(r"\?q=EU%2F0$"))
    expect(leaves).to_have_count(50)
    page.get_by_role("button", name="Next").click()
    expect(leaves.first).to_contain_text("orders/eu/050")
    page.get_by_label("Search scopes").fill("eu/117")
    expect(leaves).to_have_count(1)
    page.get_by_role("link", name="orders/eu/117").click()
    expect(page.get_by_role("region", name="Holders and waiters")).to_contain_text("importer")
    assert [url for url in requests if "/v1/leases" in url] == []


@pytest.mark.matrix
def test_a_root_blocker_links_to_the_approval_that_it_waits_for(tenant, open_console, cleanup):
    tenant.set_rules(RULE)
    deployer = holder(tenant, "deployer", RELEASE)
    waiting = enqueue(tenant, Run(tenant, name="hotfix"), RELEASE, cleanup)
    holder(tenant, "migration", "db/orders")
    enqueue(tenant, Run(tenant, name="backup"), "db/orders", cleanup)
    operation = deployer.claim()
    page = open_console("/ui/leases", "approver")
    marked = page.locator(".blocker", has_text="Show the request")
    expect(page.locator(".blocker")).to_have_count(2)
    for path in ("/ui/leases", f"/ui/leases/{waiting['id']}"):
        navigate(page, path)
        expect(marked).to_contain_text(re.compile("Root blocker.*deployer"))
        link = marked.get_by_role("link", name="Show the request")
        expect(link).to_have_attribute("href", approval_page(operation))
    check_appearance(page, "blocker-awaiting-approval")
    tenant.approve(operation)
    expect(marked).to_have_count(0)
    expect(page.locator(".blocker")).to_contain_text("Root blocker")


@pytest.mark.matrix
def test_root_blocker_is_the_holder_that_waits_for_nothing(tenant, open_console, cleanup):
    deployer = holder(tenant, "deployer", RELEASE)
    for name in ("hotfix", "canary"):
        enqueue(tenant, Run(tenant, name=name), RELEASE, cleanup)
    holder(tenant, "migration", "db/orders/**")
    waiting = enqueue(tenant, deployer, "db/orders/schema", cleanup)
    page = open_console("/ui/leases", "auditor")

    root = page.locator(".blocker")
    expect(root).to_have_text([re.compile(r"Root blocker.*migration.*holds db/orders/\*\*")])
    waiters = ["hotfix.*behind deployer", "canary.*behind deployer", "deployer.*wants db/orders/schema"]
    expect(root.locator(".blocked")).to_have_text([re.compile(waiter) for waiter in waiters])

    root.get_by_role("link", name="waiting for").last.click()
    expect(page).to_have_url(re.compile(waiting["id"]))
    expect(page.get_by_role("region", name="Why it waits")).to_contain_text("migration")


def test_revoke_ends_the_displayed_lease_and_not_its_successor(tenant, open_console):
    first = holder(tenant, "first", RELEASE)
    page = open_console(f"/ui/resources/{RELEASE}", "admin")
    page.get_by_role("button", name="Revoke").click()
    first.api.call("DELETE", f"/v1/leases/{first.lease['id']}")
    second = holder(tenant, "second", RELEASE)
    expect(page.locator(".holder")).to_contain_text("second")
    expect(page.get_by_role("dialog")).to_contain_text("first")
    with page.expect_request("**/revoke") as request:
        confirm(page, "Revoke lease", "too late")
    assert request.value.post_data_json == {"fence": first.lease["fence"], "reason": "too late"}
    assert read_lease(tenant, second.lease)["state"] == "held"


def test_revoke_needs_confirmation_and_is_audited(tenant, open_console):
    lease = holder(tenant, "deployer", RELEASE).lease
    page = open_console("/ui/leases?open=release/", "admin")
    revoke = page.get_by_role("button", name="Revoke the lease")
    revoke.press("Enter")
    expect(page.get_by_label("Reason")).to_be_focused()
    page.keyboard.press("Escape")
    expect(revoke).to_be_focused()
    assert read_lease(tenant, lease)["state"] == "held"

    revoke.click()
    confirm(page, "Revoke lease", "hung deploy")
    expect(page.get_by_text("No leases are held")).to_be_visible()
    assert read_lease(tenant, lease)["reason"] == "revoked"
    record = audited(tenant, "lease.revoke")
    assert (record["principal"], record["reason"]) == ("admin:admin", "hung deploy")


def test_break_glass_names_the_holders_and_can_be_released(tenant, open_console):
    ended = [
        holder(tenant, "inner", "db/orders/eu/7", "shared"),
        holder(tenant, "outer", "db/orders/**", "shared"),
    ]
    spared = holder(tenant, "bystander", "db/orders/europe", "shared")
    page = open_console("/ui/resources/db/orders/eu/**", "admin")
    page.get_by_role("button", name="Break glass").click()
    expect(page.get_by_role("dialog").get_by_role("listitem")).to_contain_text(["outer", "inner"])
    expect(page.get_by_role("dialog")).to_contain_text("This ends 2 leases")
    confirm(page, "Break glass", "incident 42")

    record = audited(tenant, "lease.break_glass")
    assert record["reason"] == "incident 42"
    expect(page.get_by_text("You hold this lease")).to_contain_text(f"fence {record['fence']}")
    assert [read_lease(tenant, run.lease)["reason"] for run in ended] == ["break_glass"] * 2
    assert read_lease(tenant, spared.lease)["state"] == "held"

    page.get_by_role("button", name="Release").click()
    page.get_by_role("button", name="Release lease").click()
    expect(page.get_by_role("region", name="Details")).to_contain_text("released")
    assert read_lease(tenant, {"id": record["lease"]})["reason"] == "released"


def test_a_freeze_of_a_scope_or_of_everything_is_shown_until_it_is_lifted(tenant, open_console):
    _, operation = pending(tenant)
    page = open_console("/ui/leases", "approver")
    content, banners = page.locator("#content"), page.locator(".banners")

    def frozen():
        return {each["scope"]: each["reason"] for each in tenant.admin.call("GET", "/v1/freeze")["freezes"]}

    for scope, reason in (("release/**", "incident 42"), ("", "it spreads")):
        button(content, "Freeze agents").click()
        page.get_by_role("dialog").get_by_label("Scope").fill(scope)
        confirm(page, "Freeze", reason)
        expect(banners).to_contain_text(reason)
    assert frozen() == {"release/**": "incident 42", None: "it spreads"}
    expect(banners).to_contain_text("Agents are frozen on release/**")
    expect(banners).to_contain_text(", by approver:")

    # The dialog lifts neither a freeze that begins while it is open, nor one that is not selected.
    button(content, "Unfreeze agents").click()
    tenant.admin.call("POST", "/v1/freeze", {"frozen": True, "reason": "incident 43", "scopes": ["release"]})
    page.get_by_role("dialog").get_by_label("it spreads").uncheck()
    confirm(page, "Unfreeze", "run revoked")
    expect(banners).not_to_contain_text("incident 42")
    assert frozen() == {"release/**": "incident 43", None: "it spreads"}
    record = audited(tenant, "unfreeze")
    assert (record["resource"], record["reason"]) == ("release/**", "run revoked")

    expect(banners).to_contain_text("incident 43")
    button(content, "Unfreeze agents").click()
    confirm(page, "Unfreeze", "run revoked")
    expect(banners).to_be_empty()
    assert frozen() == {}

    navigate(page, approval_page(operation))
    expect(content.locator(".notice")).to_have_text("Canceled: a freeze stopped it: incident 42.")


@pytest.mark.matrix
def test_unavailable_lease_points_to_the_journal(cluster, open_console):
    lease = holder(Tenant(cluster), "stranger", RELEASE).lease
    page = open_console(f"/ui/leases/{lease['id']}", "auditor")
    expect(page.get_by_text("This lease is not available")).to_be_visible()
    page.locator("#content").get_by_role("link", name="Activity").click()
    expect(page.get_by_role("heading", name="Activity")).to_be_visible()


@pytest.mark.matrix
def test_waiter_with_only_a_pool_is_shown_on_every_page(tenant, open_console, cleanup):
    members = ["staging/a", "staging/b"]
    holders = [holder(tenant, f"agent-{number}", scope) for number, scope in enumerate(members)]
    run = Run(tenant, name="tester")
    lease = enqueue(tenant, run, None, cleanup, pool=members)

    page = open_console("/ui/leases", "approver")
    expect(page.locator(".blocked").first).to_contain_text("wants staging/a or staging/b")
    navigate(page, f"/ui/runs/{run.id}")
    expect(page.get_by_role("table", name="Leases")).to_contain_text("One of staging/a and 1 more")
    navigate(page, f"/ui/search?q={lease['id']}")
    expect(page.locator("#content")).to_contain_text("staging/b")
    navigate(page, f"/ui/leases/{lease['id']}")
    expect(page.get_by_role("table", name="Pool: any one of these")).to_contain_text("staging/b")
    expect(page.get_by_role("table", name="Write set")).to_have_count(0)

    release(holders[1])
    expect(page.get_by_role("table", name="Write set")).to_contain_text("staging/b")
    expect(page.locator("#content")).to_contain_text("Chosen from the pool")


@pytest.mark.matrix
def test_a_request_for_several_members_shows_their_number_and_those_that_it_skips(
    tenant, open_console, cleanup
):
    members = ["gpu/a", "gpu/b", "gpu/c"]
    busy = holder(tenant, "trainer", "gpu/a")
    tenant.admin.call("POST", "/v1/freeze", {"frozen": True, "reason": "broken fan", "scopes": ["gpu/b"]})
    lease = enqueue(tenant, Run(tenant, name="tuner"), None, cleanup, members, pool_count=2)

    page = open_console("/ui/leases", "approver")
    expect(page.locator(".blocked")).to_contain_text("wants gpu/a, and needs 2 of gpu/a and 2 more")
    navigate(page, f"/ui/leases/{lease['id']}")
    expect(region(page, "Pool: any 2 of these")).to_be_visible()
    expect(definition(page, "Skipped as frozen or forbidden")).to_have_text("gpu/b")

    release(busy)
    expect(definition(page, "Chosen from the pool").get_by_role("link")).to_have_text(["gpu/a", "gpu/c"])


@pytest.mark.matrix
def test_a_waiter_whose_pool_is_frozen_is_shown_as_waiting(tenant, open_console, cleanup):
    tenant.admin.call("POST", "/v1/freeze", {"frozen": True, "reason": "broken fan", "scopes": ["gpu/b"]})
    enqueue(tenant, Run(tenant), None, cleanup, ["gpu/a", "gpu/b"], pool_count=2)
    page = open_console("/ui/leases", "approver")
    expect(page.locator(".blocker")).to_contain_text(re.compile("Waiting.*needs more members of its pool"))
