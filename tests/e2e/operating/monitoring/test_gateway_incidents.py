"""Each incident of a gateway fires its alerts and no others, and its remedy clears them."""

from contextlib import closing

import pytest

from approvals.rules.tenant import Run
from gateway.tools.support import STDIO, TOOLS, Mock
from harness.gateway import DROP, MockUpstream, Reply

from .testbed import repeating

pytestmark = pytest.mark.long
# An abrupt failure can interrupt a write.
UNKNOWN = ["RingfenceGatewayWriteUnknown", "RingfenceOperationsUnknown"]


def test_cluster_is_unreachable(scenario):
    with scenario(1) as site:
        alerts = site.start(gateway=True)
        [node] = site.cluster.nodes
        node.stop()
        outage = ["RingfenceNodeDown", "RingfenceQuorumLost", "RingfenceGatewayClusterUnreachable"]
        alerts.fires("RingfenceGatewayRequestsFailing", *outage, maybe=[*UNKNOWN, "RingfenceNoLeader"])
        node.start().wait_ready()
        site.resolve_unknown()


def test_upstream_is_down(scenario):
    with closing(MockUpstream()) as standby, scenario(1) as site:
        alerts = site.start(gateway=True)
        site.upstream.close()
        alerts.fires("RingfenceGatewayRequestsFailing", maybe=UNKNOWN)
        site.gateway.configure(site.gateway.config_file.read_text().replace(site.upstream.url, standby.url))
        site.resolve_unknown()


def test_upstream_throttles_writes(scenario):
    with scenario(1) as site:
        alerts = site.start(gateway=True)
        site.upstream.default = lambda request: Reply(429 if request.method == "PUT" else 200)
        alerts.fires("RingfenceGatewayWritesRejected")
        # An occasional 429 is normal.
        site.upstream.default = lambda _: Reply(200 if len(site.upstream.writes) % 20 else 429)


def test_response_is_lost(scenario):
    def drop_one_write(request):
        if request.method != "PUT":
            return Reply()
        site.upstream.default = Reply()
        return DROP

    with scenario(1) as site:
        alerts = site.start(gateway=True)
        site.upstream.default = drop_one_write
        alerts.fires("RingfenceGatewayWriteUnknown")
        alerts.fires("RingfenceOperationsUnknown")
        site.resolve_unknown()


def test_gateway_keeps_crashing(scenario):
    def crash():
        site.gateway.kill()
        site.gateway.start()
        alerts.pass_minutes(1)

    with scenario(1) as site:
        alerts = site.start(gateway=True)
        site.gateway.kill()
        alerts.fires("RingfenceGatewayDown", maybe=UNKNOWN)
        with repeating(crash):
            alerts.fires("RingfenceGatewayRestarting")
        site.resolve_unknown()


def test_gateway_certificate_expires_and_configuration_breaks(scenario):
    with scenario(1) as site:
        alerts = site.start(gateway=True)
        site.install_certificate(None, days=13)
        alerts.fires("RingfenceCertificateExpiring")
        config = site.gateway.config_file.read_text()
        site.gateway.configure(f"typo = 1\n{config}")
        alerts.fires("RingfenceGatewayConfigInvalid")
        site.gateway.configure(config)
        site.install_certificate(None)


def test_mcp_server_cannot_start(scenario, tmp_path):
    with closing(Mock(tmp_path / "notes", STDIO)) as server, scenario(1) as site:
        alerts = site.start(gateway=True)
        server.command = ["sh", "-c", 'test -e installed && exec "$@"', "sh", *server.command]
        site.gateway.configure(site.gateway.config_file.read_text() + server.table())
        alerts.fires("RingfenceGatewayMcpServerDown")
        (tmp_path / "installed").touch()


def test_mcp_tool_changes(scenario, tmp_path):
    def list_tools():
        message = {"jsonrpc": "2.0", "id": 1, "method": "tools/list"}
        headers = {"Accept": "application/json, text/event-stream"}
        response = site.gateway.request(Run(site.tenant).api, "POST", "/notes/mcp", message, "", headers)
        assert "inputSchema" in response.text

    with closing(Mock(tmp_path / "notes", STDIO)) as server, scenario(1) as site:
        alerts = site.start(gateway=True, upstreams=server.table())
        list_tools()
        server.change_tool("write", description="Changed.")
        list_tools()
        alerts.fires("RingfenceGatewayToolsDisabled")
        server.update(tools=TOOLS)
        list_tools()
