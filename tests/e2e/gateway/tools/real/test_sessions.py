"""The state that server-everything keeps for a connection belongs to one run."""

import pytest

from ..support import tool_table
from .hosts import Endpoint
from .servers import command_setting, everything, serve_everything

pytestmark = pytest.mark.matrix

TOGGLE = "toggle-subscriber-updates"


def toggles(first, second):
    return [host.succeed(TOGGLE).split()[0] for host in (first, second, first, second)]


@pytest.mark.parametrize("transport", ["http", "stdio"])
def test_two_agents_have_separate_state_as_without_the_gateway(
    make_gateway, connect, agent, spawn, transport
):
    server = Endpoint(serve_everything(spawn)) if transport == "http" else Endpoint(command=everything())
    source = f'mcp.url = "{server.url}"' if server.url else command_setting(everything())
    gateway = make_gateway(f"[upstreams.demo]\n{source}\n" + tool_table("demo", TOGGLE, "demo/all"))
    direct = toggles(connect(server), connect(server))
    fenced = toggles(agent(gateway, "demo"), agent(gateway, "demo", transport="stdio"))
    assert fenced == direct == ["Started", "Started", "Stopped", "Stopped"]
