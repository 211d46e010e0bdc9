"""Links for people use `console.url`, not the address of a node."""

from urllib.parse import parse_qs, urlsplit

from harness import ConsoleClient

from .support import CONSOLE, gated_tenant, request_approval


def test_ui_prints_a_link_to_the_console_url(cluster, tenant):
    link = cluster.cli("ui", token=tenant.approver.token).stdout
    assert link.startswith(f"{CONSOLE}/ui/sign-in#code=")


def test_links_have_the_path_prefix(make_cluster, pager):
    console = "https://ops.example.test/ringfence"
    cluster = make_cluster(1, config={"console.url": f"{console}/ui", "webhooks": [pager.start().config()]})
    tenant = gated_tenant(cluster)

    approval = request_approval(tenant)
    assert f'"{console}/ui/approvals/{approval}"' in pager.wait_accepted(approval).body.decode()

    link = cluster.cli("ui", "--page", "/ui/leases", token=tenant.approver.token).stdout.strip()
    assert link.startswith(f"{console}/ui/sign-in?")
    assert parse_qs(urlsplit(link).query) == {"next": ["/ui/leases"]}
    assert ConsoleClient(cluster.urls[0]).sign_in(urlsplit(link).fragment.removeprefix("code=")).cookie
