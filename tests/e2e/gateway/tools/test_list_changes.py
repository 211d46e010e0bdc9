"""A host learns that the tools have changed, in the way of its own era."""

import pytest

from harness import wait_until
from harness.selection import first_in_ci

from .hosts import OK, code
from .mock_server import ACKNOWLEDGED, LIST_CHANGED, LISTEN, SUBSCRIPTION_KEY
from .support import TOOLS, is_alive, tool_table


def announce_until(server, condition):
    """Repeat the announcement, because the gateway and the relay open their streams in the background."""
    wait_until("the host is notified", lambda: condition() or server.announce(), 20)


@pytest.mark.parametrize("modern", first_in_ci(False, True))
@pytest.mark.parametrize("kind", first_in_ci("stdio modern", "stdio legacy"))
def test_a_change_between_calls_reaches_the_host(make_site, make_mock, background, kind, modern):
    site = make_site(make_mock(kind, announces=True, tools=TOOLS[:1]))
    host = site.raw(modern=modern)
    with host.listen() as stream:
        assert list(host.tools()) == ["read"]
        site.server.update(tools=TOOLS)
        notification = background.submit(next, stream)
        announce_until(site.server, notification.done)
    assert notification.result()["method"] == LIST_CHANGED
    assert code(host.call("write", path="a")) == OK and list(host.tools()) == ["read", "write", "book"]


@pytest.mark.matrix
def test_a_reload_is_announced_and_a_stream_keeps_neither_a_child_nor_the_gateway_alive(make_site):
    site = make_site()
    host, server = site.raw(), site.server
    assert "unlisted" not in host.tools()
    with host.listen() as stream:
        site.gateway.configure(
            server.table('mcp.env.MODE = "new"') + tool_table("notes", "unlisted", "notes/u")
        )
        assert next(stream)["method"] == LIST_CHANGED and "unlisted" in host.tools()
        wait_until("the old child has ended", lambda: not is_alive(server.pids[0]))
    with host.listen() as stream:
        assert site.gateway.process.stop() == 0 and list(stream) == []


@pytest.mark.matrix_except("True")
@pytest.mark.parametrize("modern", [False, True])
def test_the_relay_passes_on_a_change(make_site, make_mock, make_relay, modern):
    site = make_site(make_mock(announces=True, tools=TOOLS[:1]))
    relay = make_relay(site, modern=modern)
    assert relay.greeting["capabilities"]["tools"] == {"listChanged": True} and "write" not in relay.names()
    subscription = relay.request(LISTEN, notifications={"toolsListChanged": True}) if modern else None
    site.server.update(tools=TOOLS)
    announce_until(site.server, lambda: relay.received(LIST_CHANGED))
    assert relay.notifications[0]["method"] == (ACKNOWLEDGED if modern else LIST_CHANGED)
    assert relay.received(LIST_CHANGED)[0].get("_meta", {}).get(SUBSCRIPTION_KEY) == subscription
    assert "write" in relay.names() and relay.disconnect() == 0


@pytest.mark.matrix
def test_the_relay_listens_again_after_a_restart_of_the_gateway(make_site, make_mock, make_relay):
    site = make_site(make_mock(announces=True))
    relay = make_relay(site)
    assert relay.names()
    site.restart()
    assert relay.names()
    relay.notifications.clear()
    announce_until(site.server, lambda: relay.received(LIST_CHANGED))
