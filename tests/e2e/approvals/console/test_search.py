"""The search box finds objects by ID, key, name or prefix, within the viewer's tenant and role."""

import re

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Run, Tenant

from .browser import PHONE, check_appearance
from .history import HOSTILE, HOSTILE_SHOWN, ORDER, audited, holder, start_charge
from .scenarios import approval_page, button, pending, unknown

BOX = "Find an ID, key, job, run or resource"


def search(page, text):
    page.get_by_label(BOX).fill(text)
    page.get_by_label(BOX).press("Enter")
    expect(page.get_by_text("Results for")).to_contain_text(text.strip())
    expect(page.locator(".loaded")).to_be_visible()


def found(page, group):
    """Return the addresses that a group's results lead to."""
    results = page.get_by_role("region", name=group, exact=True).locator(".result > div > a")
    return [link.get_attribute("href") for link in results.all()]


def charge(tenant, key):
    run = holder(tenant, "billing", ORDER)
    operation = start_charge(run, key, business_key="order 1042")
    run.complete(operation)
    run.api.call("DELETE", f"/v1/leases/{run.lease['id']}")
    audited(tenant, "operation.complete")
    return operation


def test_an_id_finds_its_object(open_console, tenant):
    run, operation = pending(tenant)
    page = open_console("/ui/policies", "approver", viewport=PHONE)
    for text, group, path in (
        (f" {run.id.lower()} ", "Runs", f"/ui/runs/{run.id}"),
        (run.lease["id"], "Leases", f"/ui/leases/{run.lease['id']}"),
        (operation["id"], "Operations", f"/ui/operations/{operation['id']}"),
        (operation["approval"], "Approvals", approval_page(operation)),
    ):
        search(page, text)
        assert found(page, group) == [path]
    page.get_by_role("link", name="deploy release/prod-eu").click()
    expect(page).to_have_url(approval_page(operation))
    expect(page.get_by_label(BOX)).to_have_value("")


@pytest.mark.matrix
def test_an_auditor_finds_a_finished_operation_by_its_keys_and_resource(open_console, tenant):
    path = f"/ui/operations/{charge(tenant, 'charge-7')['id']}"
    page = open_console("/ui", "auditor")
    for text, query in (
        ("charge-7", "key=charge-7"),
        ("order 1042", "business_key=order+1042"),
        (ORDER, "resource=orders%2F1042"),
    ):
        search(page, text)
        assert found(page, "Operations") == [path]
        assert found(page, "Audit journal") == [f"/ui/activity?{query}"]
    assert found(page, "Resources") == [f"/ui/resources/{ORDER}"]


@pytest.mark.matrix
def test_other_roles_search_without_the_journal(open_console, tenant):
    finished = charge(tenant, "charge-7")
    lost, (_, waiting) = unknown(tenant, key="lost-1"), pending(tenant, key="deploy-1")
    page = open_console("/ui", "approver")
    requests = []
    page.on("request", lambda request: requests.append(request.url))
    for text, group, path in (
        ("order 1042", "Operations", f"/ui/operations/{finished['id']}"),
        ("lost-1", "Operations", f"/ui/operations/{lost['id']}"),
        ("deploy-1", "Approvals", approval_page(waiting)),
    ):
        search(page, text)
        assert (found(page, group), found(page, "Audit journal")) == ([path], [])
    search(page, "charge-7")
    expect(page.get_by_text("Nothing found")).to_be_visible()
    expect(page.get_by_text("The audit journal was not searched")).to_be_visible()
    assert [url for url in requests if "/v1/audit" in url] == []


@pytest.mark.matrix
def test_a_name_finds_runs_and_leads_to_the_filtered_list(open_console, tenant):
    runs = [Run(tenant, name=f"Nightly reindex {number}") for number in range(7)]
    Run(tenant, name="deployer")
    page = open_console("/ui/leases", "approver")
    page.keyboard.press("/")
    expect(page.get_by_label(BOX)).to_be_focused()
    search(page, "nightly RE")
    assert found(page, "Runs") == [f"/ui/runs/{run.id}" for run in reversed(runs[2:])]
    page.get_by_role("link", name="Show all runs").click()
    listed = page.get_by_role("table", name="Runs").locator("tbody tr")
    expect(listed).to_have_count(7)
    page.get_by_label("Filter by name").fill("deploy")
    expect(listed).to_have_text([re.compile("deployer")])
    page.get_by_role("link", name="Ended").click()
    expect(page.get_by_text("No ended runs with this name")).to_be_visible()


@pytest.mark.matrix
def test_a_prefix_finds_resources_and_their_requests(open_console, tenant):
    _, operation = pending(tenant, name=HOSTILE)
    holder(tenant, "migration", "release/prod-us/db")
    holder(tenant, "other", "release/staging")
    page = open_console("/ui", "approver", "auditor")
    search(page, "release/prod")
    assert found(page, "Resources") == [
        "/ui/resources/release/prod-eu",
        "/ui/leases?prefix=release%2Fprod-us%2F",
    ]
    assert found(page, "Approvals") == [approval_page(operation)]
    expect(page.get_by_role("region", name="Approvals")).to_contain_text(HOSTILE_SHOWN)
    check_appearance(page, "search")
    search(page, "release/**")
    assert len(found(page, "Resources")) == 3


@pytest.mark.matrix
def test_another_tenant_and_odd_text_find_nothing(open_console, cluster, tenant):
    run, operation = pending(tenant, key="deploy-1")
    page = open_console("/ui", "approver", "auditor", tenant=Tenant(cluster))
    theirs = (
        run.id,
        run.lease["id"],
        operation["id"],
        operation["approval"],
        "deploy",
        "release/",
        "deploy-1",
    )
    for text in (*theirs, "..", "a/../b", "?&#%", "ü" * 200, "x" * 512, "run_1", "a,b", "**"):
        search(page, text)
        assert page.locator(".empty-title, .notice, .result").all_inner_texts() == ["Nothing found"], text


@pytest.mark.matrix
def test_a_failed_lookup_is_reported_beside_the_other_results(open_console, tenant):
    _, operation = pending(tenant)
    page = open_console("/ui/policies", "approver")
    page.route("**/v1/scopes?*", lambda route: route.abort(), times=1)
    search(page, "release/")
    expect(page.get_by_role("alert")).to_contain_text("Resources could not be searched")
    assert found(page, "Approvals") == [approval_page(operation)]
    page.get_by_label(BOX).press("Enter")
    expect(page.get_by_role("region", name="Resources")).to_be_visible()
    expect(page.get_by_role("alert")).to_have_count(0)


@pytest.mark.matrix
def test_the_operator_has_no_search(open_console):
    page = open_console("/ui/search?q=release", "operator")
    expect(page.get_by_text("The operator has no tenant")).to_be_visible()
    expect(page.get_by_label(BOX)).to_have_count(0)


def finished_charges(tenant, count):
    """Return the addresses of operations on ORDER, oldest first."""
    run, paths = holder(tenant, "billing", ORDER), []
    for number in range(count):
        operation = start_charge(run, f"charge-{number}")
        run.complete(operation)
        paths.append(f"/ui/operations/{operation['id']}")
    return paths


@pytest.mark.matrix
def test_a_resource_finds_its_unknown_outcomes_and_then_its_newest_operations(open_console, tenant):
    lost = Run(tenant).lose_outcome(ORDER)
    expected = [f"/ui/operations/{lost['id']}", *reversed(finished_charges(tenant, 8))]
    page = open_console("/ui", "approver")
    search(page, ORDER)
    assert found(page, "Operations") == expected[:5]
    expect(page.get_by_text("5 of 9 results")).to_be_visible()
    button(page, "Show more").click()
    expect(page.get_by_text("9 of 9 results")).to_be_visible()
    assert found(page, "Operations") == expected


@pytest.mark.matrix
def test_a_search_reports_that_it_did_not_reach_the_newest_operations(open_console, tenant):
    finished_charges(tenant, 3)
    page = open_console("/ui", "approver")
    # The API also ends a page early if it is large.
    page.route(
        "**/v1/operations?resource=*",
        lambda route: route.continue_(url=re.sub(r"limit=\d+", "limit=2", route.request.url)),
    )
    search(page, ORDER)
    expect(page.get_by_text("Only the oldest 2 operations on this resource were searched")).to_be_visible()
