"""Every page shows a degraded cluster, and the Cluster page shows differing settings and failing webhooks."""

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Tenant
from compat.webhooks import send_webhooks
from harness.cluster import SLOW_TIMERS
from harness.gateway import Reply

from .browser import check_appearance
from .scenarios import pending

pytestmark = pytest.mark.matrix

# A tenant's page reads the health every 15 seconds.
HEALTH_TIMEOUT_MS = 40_000


def test_every_page_shows_an_unreachable_member_and_a_lost_quorum(make_cluster, open_console):
    cluster = make_cluster(config=SLOW_TIMERS)
    tenant, leader, (first, second) = Tenant(cluster), cluster.leader(), cluster.followers()
    page = open_console("/ui", "approver", tenant=tenant, origin=leader.url)
    operator = open_console("/ui/cluster", "operator", tenant=tenant, origin=leader.url)
    pulse, banners = page.locator(".pulse"), page.locator(".banners")
    expect(pulse).to_have_text("Live")

    first.kill()
    expect(operator.locator(".pulse")).to_have_text("Degraded")
    lag = "[data-label='Lag (entries)']"
    expect(operator.get_by_role("row").filter(has_text="Unreachable").locator(lag)).to_have_text(
        "\N{EN DASH}"
    )
    expect(operator.get_by_role("row").filter(has_text="this node").locator(lag)).to_have_text("0")
    expect(pulse).to_have_text("Degraded", timeout=HEALTH_TIMEOUT_MS)
    for link in page.get_by_role("navigation", name="Main").get_by_role("link").all():
        link.click()
        expect(link).to_have_attribute("aria-current", "page")
        expect(pulse).to_have_text("Degraded")
        expect(banners).to_contain_text(f"node {first.id} is unreachable. One more failure stops the cluster")
    check_appearance(page, "degraded")

    second.kill()
    expect(pulse).to_have_text("No quorum")
    expect(banners).not_to_contain_text("Degraded")

    for node in (first, second):
        node.start()
    expect(pulse).to_have_text("Live", timeout=HEALTH_TIMEOUT_MS)
    expect(banners).to_be_empty()


def test_the_archive_has_no_gauge(open_console):
    page = open_console("/ui/cluster", "operator")
    expect(page.locator(".gauges")).to_contain_text("Approvals")
    expect(page.locator(".gauges")).not_to_contain_text("Archived operations")


def test_navigation_and_heartbeats_do_not_read_the_health(open_console):
    page = open_console("/ui", "approver", fresh=True)
    page.clock.install()
    with page.expect_response("**/v1/cluster/health"):
        page.reload()
    page.clock.pause_at(page.evaluate("Date.now()") / 1000 + 3)
    requests = []
    page.on("request", lambda request: requests.append(request.url))
    for name in ("Leases", "Runs", "Policies"):
        page.get_by_role("navigation", name="Main").get_by_role("link", name=name).click()
        with page.expect_request("**/v1/summary"):
            page.evaluate("dispatchEvent(new Event('online'))")
    assert [url for url in requests if url.endswith("/health")] == []


def test_differing_settings_and_failing_webhooks_are_shown(make_cluster, upstream, open_console):
    upstream.default = Reply(503)
    cluster = make_cluster(config=SLOW_TIMERS, start=False)
    for node in cluster.nodes:
        send_webhooks(node, upstream)
    cluster.nodes[2].config["console.url"] = "https://other.test"
    tenant = Tenant(cluster.start())
    pending(tenant)

    operator = open_console("/ui/cluster", "operator", tenant=tenant)
    expect(operator.get_by_text("console has one value on nodes 1, 2 and another on node 3")).to_be_visible()
    expect(operator.get_by_text("Notifications are not reaching pager")).to_be_visible()
    expect(operator.get_by_role("table", name="Webhooks")).to_contain_text("503")
    check_appearance(operator, "cluster-problems")

    page = open_console("/ui/cluster", "approver", tenant=tenant)
    expect(page.get_by_text("The operator can see the cause")).to_be_visible()
    expect(page.get_by_role("table", name="Webhooks")).to_contain_text("Failing")
    expect(page.get_by_role("table", name="Webhooks")).not_to_contain_text("503")
