"""The console reports a lost node or quorum, and recovers by itself."""

import re

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Tenant

from .browser import check_appearance
from .scenarios import approval_page, approve, button, pending


def test_pages_recover_from_a_leader_kill(make_cluster, open_console):
    cluster = make_cluster()
    tenant, leader, follower = Tenant(cluster), cluster.leader(), cluster.followers()[0]
    _, first = pending(tenant, "release/a")
    on_follower = open_console("/ui", "approver", tenant=tenant, origin=follower.url)
    on_leader = open_console(approval_page(first), "approver", tenant=tenant, origin=leader.url)
    expect(button(on_leader, "Approve")).to_be_enabled()

    leader.kill()
    banner = on_leader.get_by_role("alert")
    expect(banner).to_contain_text("Connection lost")
    expect(on_leader.get_by_text("Out of date")).to_be_visible()
    expect(button(on_leader, "Approve")).to_be_disabled()

    banner.get_by_role("link", name=f"node {follower.id}").click()
    expect(on_leader).to_have_url(follower.url + approval_page(first))
    approve(on_leader)
    expect(on_leader.get_by_text("Approved by")).to_be_visible()

    expect(on_follower.get_by_role("article")).to_contain_text("Approved by")
    expect(on_follower.get_by_role("alert")).to_have_count(0)
    expect(on_follower.get_by_text("Out of date")).to_have_count(0)


@pytest.mark.matrix
def test_a_failover_to_another_host_name_asks_for_a_sign_in_and_keeps_the_page(make_cluster, open_console):
    cluster = make_cluster()
    tenant, lost, other = Tenant(cluster), *cluster.followers()
    _, operation = pending(tenant)
    # The other nodes are advertised under an address, to which the browser does not send this name's cookie.
    origin = lost.url.replace("127.0.0.1", "localhost")
    page = open_console(approval_page(operation), "approver", tenant=tenant, origin=origin)
    expect(button(page, "Approve")).to_be_enabled()

    lost.kill()
    expect(page.get_by_role("alert")).to_contain_text("you have to sign in again")
    page.get_by_role("alert").get_by_role("link", name=f"node {other.id}").click()
    page.get_by_label("Token").fill(tenant.approver.token)
    button(page, "Sign in").click()
    expect(page).to_have_url(other.url + approval_page(operation))
    approve(page)
    expect(page.get_by_text("Approved by")).to_be_visible()


@pytest.mark.matrix
def test_a_lost_quorum_is_visible_and_keeps_typed_text(make_cluster, open_console):
    cluster = make_cluster()
    tenant, leader, followers = Tenant(cluster), cluster.leader(), cluster.followers()
    _, operation = pending(tenant)
    page = open_console("/ui", "approver", tenant=tenant, origin=leader.url)
    operator = open_console("/ui/cluster", "operator", tenant=tenant, origin=leader.url)
    button(page, "Deny").click()
    page.get_by_label("Reason").fill("change freeze")

    for node in followers:
        node.kill()
    expect(page.locator(".banners")).to_contain_text("No quorum", timeout=15_000)
    expect(page.get_by_text("Out of date")).to_be_visible()
    expect(page).to_have_title(re.compile(r"^\(unavailable\)"))
    expect(button(page, "Deny operation")).to_be_disabled()

    operator.reload()
    expect(operator.get_by_role("alert")).to_contain_text("No quorum")
    expect(operator.get_by_text("Unreachable", exact=True)).to_have_count(2)
    expect(operator.get_by_text("Out of date")).to_have_count(0)

    followers[0].start()
    expect(page.get_by_text("Out of date")).to_have_count(0)
    expect(page.get_by_label("Reason")).to_have_value("change freeze")
    button(page, "Deny operation").click()
    expect(page.get_by_role("article")).to_contain_text("change freeze")
    assert tenant.state(operation) == "canceled"


@pytest.mark.matrix
def test_a_node_that_hangs_is_reported(open_console, tenant):
    pending(tenant)
    page = open_console("/ui", "approver", fresh=True)
    expect(button(page, "Approve")).to_be_enabled()
    held = []
    page.route("**/ui/api/**", lambda route: held.append(route))
    expect(page.get_by_role("alert")).to_contain_text("Connection lost", timeout=15_000)
    expect(button(page, "Approve")).to_be_disabled()
    page.unroute_all()


RECORD_STATES = """(pulse) => {
    window.states = [];
    const changes = { subtree: true, childList: true, characterData: true };
    new MutationObserver(() => states.push(pulse.textContent)).observe(pulse, changes);
}"""


def deny_quorum(route):
    route.fulfill(json=route.fetch().json() | {"quorum": False})


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("role", "heartbeat", "fail"),
    [
        ("approver", "**/v1/summary", lambda route: None),
        ("approver", "**/v1/summary", lambda route: route.fulfill(status=503, json={"error": "no_leader"})),
        ("approver", "**/v1/summary", lambda route: route.abort()),
        ("operator", "**/v1/cluster/health", deny_quorum),
    ],
    ids=["slow", "no leader", "dropped", "slow quorum check"],
)
def test_one_failed_heartbeat_is_not_reported_as_an_outage(open_console, role, heartbeat, fail):
    page = open_console("/ui/policies", role, fresh=True)
    expect(page.locator(".pulse")).to_have_text("Live")
    page.locator(".pulse").evaluate(RECORD_STATES)
    page.route(heartbeat, fail, times=1)
    for _ in range(3):
        with page.expect_response(heartbeat):
            pass
    assert page.evaluate("states") == []


@pytest.mark.matrix
def test_the_outage_banner_is_accessible(open_console, tenant):
    pending(tenant)
    page = open_console("/ui", "approver", fresh=True)
    expect(button(page, "Approve")).to_be_enabled()
    page.context.set_offline(True)
    expect(page.get_by_role("alert")).to_contain_text("Connection lost")
    check_appearance(page, "offline")


@pytest.mark.matrix
def test_an_open_page_sends_about_one_and_a_half_requests_a_second(open_console, tenant):
    pending(tenant)
    page = open_console("/ui", "approver")
    expect(page.get_by_role("article")).to_contain_text("deployer")
    # The page's first requests are sent only once.
    page.wait_for_event("request", lambda request: request.url.endswith("/v1/summary"))
    requests, heartbeats = [], 16
    page.on("request", lambda request: requests.append(request.url))
    for _ in range(heartbeats):
        page.wait_for_event("request", lambda request: request.url.endswith("/v1/summary"))
    assert len(requests) <= 1.5 * heartbeats, requests
