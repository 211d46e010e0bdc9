"""Approvers decide in the browser, and the decision reaches the agent."""

import re

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import GATED, RELEASE, Run, outcome
from gateway.http_support import APPROVAL, PENDING, result
from jobs.workers.plain_worker import Worker, assign

from .browser import DESKTOP, PHONE
from .scenarios import (
    ADMISSION,
    approval_page,
    approve,
    button,
    definition,
    pending,
    request_rows,
    supersede,
)
from .tab import navigate


def test_an_approved_gateway_call_is_written_once(open_console, make_agent, upstream):
    agent = make_agent(APPROVAL, create='show = ["/title"]')
    page = open_console("/ui", "approver")
    expect(page.get_by_text("Nothing is waiting for approval")).to_be_visible()

    assert result(agent.create("k")) == PENDING
    card = page.get_by_role("article")
    expect(card.locator(".effect")).to_contain_text("POST /tracker/projects/ops/tickets")
    expect(card.get_by_role("row", name='/title "disk full"')).to_be_visible()
    expect(page).to_have_title("(1 pending) Inbox · ringfence")
    expect(page.get_by_role("link", name="Inbox 1")).to_be_visible()
    assert upstream.requests == []

    approve(page)
    expect(card).to_contain_text("Approved by approver:approver")
    assert [result(agent.create("k")) for _ in range(2)] == [201, 201]
    assert len(upstream.writes) == 1


def test_the_reason_for_a_denial_reaches_the_agent(open_console, make_agent, upstream):
    agent = make_agent(APPROVAL)
    agent.create("k")
    page = open_console("/ui", "approver", viewport=PHONE, has_touch=True)
    request_rows(page).tap()
    button(page, "Deny").tap()
    button(page, "Deny operation").tap()
    expect(page.locator("input:invalid")).to_be_focused()
    page.get_by_label("Reason").fill("wrong project")
    button(page, "Deny operation").tap()
    expect(page.get_by_role("article")).to_contain_text("Denied by approver:approver: wrong project")
    response = agent.create("k")
    assert result(response) == (409, "approval_denied") and "wrong project" in response.text
    assert upstream.requests == []


def test_an_admitted_run_can_acquire_leases(open_console, tenant):
    tenant.set_rules(ADMISSION)
    run = Run(tenant, name="triage", allow=["tickets/ops/**"])
    lease = {"write_set": [{"scope": "tickets/ops/1", "mode": "exclusive"}]}
    assert outcome(run.api.send("POST", "/v1/leases", lease)) == PENDING
    page = open_console("/ui", "approver")
    card = page.get_by_role("article", name="Admit a run")
    expect(card).to_contain_text(re.compile(r"triage.*May lease\s*tickets/ops/\*\*"))
    button(card, "Admit").click()
    button(page, "Admit run").click()
    expect(card).to_contain_text("Approved by")
    assert run.api.send("POST", "/v1/leases", lease).is_success


def test_an_operation_cannot_pose_as_an_admission(open_console, tenant):
    tenant.set_rules({"scope": "release/**", "approval": "per_operation"})
    Run(tenant).acquire().claim(action="admit", command={"name": "triage", "allow": []})
    card = open_console("/ui", "approver").get_by_role("article")
    expect(card.get_by_role("heading")).to_have_text(f"admit {RELEASE}")


@pytest.mark.matrix
def test_only_what_competes_for_the_resource_is_a_conflict(open_console, tenant):
    tenant.set_rules(GATED)
    job = assign(tenant, "roll-out", RELEASE)
    worker = Worker(tenant, job)
    own = worker.request_approval("deploy", RELEASE)
    # The write set returns to the job's own assignment.
    worker.fail()
    page = open_console(approval_page(own), "approver")
    conflicts = definition(page, "Conflicts")
    expect(definition(page, "Job").get_by_role("link")).to_have_attribute("href", f"/ui/jobs/{job}")
    expect(conflicts).to_have_count(0)

    Worker(tenant, job).release("pause")
    bystander = Run(tenant, name="bystander").acquire("release/**")
    rival = Run(tenant, name="rival").claim()
    navigate(page, approval_page(rival))
    expect(conflicts.get_by_role("listitem")).to_have_text([re.compile("roll-out.*pending", re.S)])

    bystander.api.call("DELETE", f"/v1/leases/{bystander.lease['id']}")
    assign(tenant, "hotfix", RELEASE)
    navigate(page, approval_page(own))
    expect(conflicts.get_by_role("listitem")).to_contain_text(["hotfix", "rival"])


@pytest.mark.matrix
def test_the_inbox_shows_what_a_decision_needs(open_console, tenant):
    run, operation = pending(tenant, expected_version="41")
    run.api.call("DELETE", f"/v1/leases/{run.lease['id']}")
    Run(tenant, name="hotfix").api.acquire(RELEASE, purpose="patch the config")
    card = open_console("/ui", "approver").get_by_role("article")
    for label, value in {
        "Run": "deployer",
        "Resource": RELEASE,
        "Action": "deploy",
        "Reversibility": "Irreversible",
        "Expected version": "41",
        "Conflicts": re.compile("hotfix.*patch the config"),
    }.items():
        expect(definition(card, label)).to_contain_text(value)
    expect(card.locator(".effect")).to_contain_text('artifact: "1.2.3"')
    expect(card).to_contain_text(operation["fingerprint"])
    countdown = card.locator(".countdown")
    expect(countdown).to_contain_text("9 min")
    expect(countdown).not_to_have_text(countdown.inner_text())


@pytest.mark.matrix
def test_a_superseded_approval_cannot_be_given(open_console, tenant):
    run, operation = pending(tenant)
    page = open_console(approval_page(operation), "approver")
    button(page, "Approve").click()
    supersede(run, operation)
    expect(page.get_by_role("dialog")).to_contain_text("no longer pending")
    expect(button(page, "Approve operation")).to_be_disabled()
    button(page, "Cancel").click()
    expect(page.get_by_text("Superseded: the reviewed state has changed")).to_be_visible()
    expect(button(page, "Approve")).to_have_count(0)
    assert tenant.state(operation) == "awaiting_approval"


def test_a_click_that_races_a_supersession_approves_nothing(open_console, tenant):
    run, operation = pending(tenant)
    page = open_console("/ui", "approver")

    def supersede_first(route):
        supersede(run, operation)
        route.continue_()

    page.route("**/approve", supersede_first)
    with page.expect_request("**/approve") as sent:
        approve(page)
    assert operation["approval"] in sent.value.url
    assert sent.value.post_data_json == {"fingerprint": operation["fingerprint"]}
    expect(page.get_by_role("dialog")).to_contain_text("The request was rejected")
    expect(page.locator(".request-row")).to_have_count(2)
    expect(button(page, "Approve operation")).to_be_disabled()
    assert tenant.state(operation) == "awaiting_approval"


@pytest.mark.parametrize(
    "viewport", [PHONE, pytest.param(DESKTOP, marks=pytest.mark.matrix)], ids=["phone", "desktop"]
)
def test_a_refresh_moves_no_approval(open_console, tenant, viewport):
    (_, first), _ = pending(tenant, "release/a"), pending(tenant, "release/b")
    page = open_console("/ui", "approver", viewport=viewport)
    rows = request_rows(page)
    target = rows.filter(has_text="deploy release/b")
    expect(target).to_contain_text("deployer")
    position = target.bounding_box()
    tenant.approve(first)
    pending(tenant, "release/c")
    expect(rows.first).to_contain_text(re.compile("Closed|Approved"))
    expect(rows).to_have_count(3)
    assert target.bounding_box() == position
    if viewport == DESKTOP:
        expect(page.get_by_role("article", name="deploy release/a")).to_contain_text("Approved by")
        expect(button(page, "Approve")).to_have_count(0)
    button(page, "Clear closed").click()
    expect(rows).to_have_text([re.compile("deploy release/b"), re.compile("deploy release/c")])


def test_a_lost_response_is_retried_with_the_same_key(open_console, tenant):
    _, operation = pending(tenant)
    page = open_console(approval_page(operation), "approver")
    page.route("**/approve", lambda route: route.abort(), times=1)
    with page.expect_request("**/approve") as lost:
        approve(page)
    expect(page.get_by_role("dialog")).to_contain_text("may or may not have been applied")
    with page.expect_request("**/approve") as retried:
        button(page, "Approve operation").click()
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert retried.value.headers["idempotency-key"] == lost.value.headers["idempotency-key"]
    assert tenant.state(operation) == "queued"


@pytest.mark.matrix
def test_an_approval_needs_only_the_keyboard(open_console, tenant):
    _, operation = pending(tenant)
    page = open_console("/ui", "approver", fresh=True)
    expect(button(page, "Approve")).to_be_enabled()

    def activate(target):
        for _ in range(20):
            page.keyboard.press("Tab")
            if target.evaluate("(element) => element === document.activeElement"):
                return page.keyboard.press("Enter")
        raise AssertionError(f"Tab does not reach {target}")

    activate(page.get_by_role("link", name="Skip to content"))
    expect(page.get_by_role("main")).to_be_focused()
    activate(request_rows(page))
    expect(page.get_by_role("article").get_by_role("heading")).to_be_focused()
    activate(page.get_by_role("link", name=f"deploy {RELEASE}", exact=True))
    expect(page).to_have_url(approval_page(operation))
    expect(page.get_by_role("main")).to_be_focused()
    expect(button(page, "Approve")).to_be_enabled()
    activate(button(page, "Approve"))
    expect(page.get_by_role("heading", name="Approve this operation?")).to_be_focused()
    page.keyboard.press("Escape")
    expect(page.get_by_role("dialog", include_hidden=True)).to_have_count(0)
    expect(button(page, "Approve")).to_be_focused()
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog")).to_be_visible()
    activate(button(page, "Approve operation"))
    expect(page.get_by_text("Approved by")).to_be_visible()
    assert tenant.state(operation) == "queued"
