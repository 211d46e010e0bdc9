"""An MCP server that knows nothing of ringfence, and reads and writes any URL of a shop."""

import httpx
from mcp.server.mcpserver import MCPServer

server = MCPServer("catalog")
shop = httpx.Client(headers={"Authorization": "Bearer bot-token"}, timeout=60)


@server.tool()
def read(url: str) -> str:
    """Read a price."""
    return shop.get(url).raise_for_status().text


@server.tool()
def write(url: str, cents: int) -> str:
    """Change a price, and return the status."""
    response = shop.put(url, json={"cents": cents})
    return f"{response.status_code} {response.text}"


server.run()
