"""An MCP server for the shop that knows nothing of ringfence. Run it with `python shop_server.py URL`."""

import sys

import httpx
from mcp.server.mcpserver import MCPServer

server = MCPServer("shop")
shop = httpx.Client(base_url=sys.argv[1], headers={"Authorization": "Bearer bot-token"}, timeout=60)


@server.tool()
def get_price(id: int) -> str:
    """Read the price of a product."""
    return shop.get(f"/products/{id}").text


@server.tool()
def set_price(id: int, cents: int) -> str:
    """Change the price of a product."""
    response = shop.put(f"/products/{id}", json={"cents": cents})
    return f"{response.status_code} {response.text}"


server.run()
