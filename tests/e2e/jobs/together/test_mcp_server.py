"""An MCP server that calls a guarded service works under `exec`, with the host entry of the MCP guide."""

import json
import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from docs.pages import blocks
from harness.process import NO_SYSTEM_CAS

from .testbed import Testbed

pytestmark = pytest.mark.anyio
SERVER = Path(__file__).with_name("shop_server.py")


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"


@pytest.fixture
def entry(testbed: Testbed, tmp_path: Path) -> dict[str, Any]:
    """The guide's entry, for a directory that has the testbed's addresses and token."""
    directory = tmp_path / "ringfence-data"
    directory.mkdir()
    (directory / "profile.json").write_text(json.dumps({"format": 1, "urls": testbed.cluster.urls}))
    (directory / "gateway.url").write_text(testbed.gateway.url)
    (directory / "orchestrator.token").touch(0o600)
    (directory / "orchestrator.token").write_text(testbed.orchestrator.token)
    (tmp_path / SERVER.name).symlink_to(SERVER)

    text = blocks("guides/gateway-guarded.md", "json")[0].replace("/path/to", str(tmp_path))
    shop: dict[str, Any] = json.loads(text)["mcpServers"]["shop"]
    shop["args"].append(testbed.targets["fastapi_upstream"].back.url)
    path = [testbed.cluster.binaries.ringfence.parent, Path(sys.executable).parent, os.environ["PATH"]]
    return shop | {"env": {"PATH": ":".join(map(str, path)), **NO_SYSTEM_CAS}}


@asynccontextmanager
async def connect(entry: dict[str, Any], product: int) -> AsyncIterator[Callable[..., Awaitable[str]]]:
    """Start the server as a host does, and yield a function that calls a tool for the product."""
    # At the top, this import would cost every worker a second.
    from mcp import ClientSession, StdioServerParameters, stdio_client

    async with stdio_client(StdioServerParameters(**entry)) as streams, ClientSession(*streams) as session:
        await session.initialize()

        async def call(tool: str, **arguments: int) -> str:
            result: Any = await session.call_tool(tool, {"id": product, **arguments})
            return str(result.content[0].text)

        yield call


async def test_a_write_needs_a_read_and_loses_no_edit(testbed: Testbed, entry: dict[str, Any]) -> None:
    product = testbed.products.add()
    async with connect(entry, product.id) as call:
        assert (await call("set_price", cents=1)).startswith("428")
        await call("get_price")
        assert (await call("set_price", cents=90)).startswith("200")

        product.db.execute("UPDATE products SET cents = 200 WHERE id = %s", [product.id])
        assert (await call("set_price", cents=81)).startswith("412")
        assert json.loads(await call("get_price")) == {"cents": 200}
        assert (await call("set_price", cents=180)).startswith("200")
    assert product.prices == [90, 200, 180]


@pytest.mark.matrix
async def test_each_server_has_its_own_reads(testbed: Testbed, entry: dict[str, Any]) -> None:
    product = testbed.products.add()
    async with connect(entry, product.id) as first, connect(entry, product.id) as second:
        await first("get_price")
        product.db.execute("UPDATE products SET cents = 200 WHERE id = %s", [product.id])
        await second("get_price")
        assert (await first("set_price", cents=90)).startswith("412")
    assert product.prices == [200]


@pytest.mark.matrix
async def test_without_exec_every_write_gets_428(testbed: Testbed, entry: dict[str, Any]) -> None:
    _, *arguments = entry["args"][entry["args"].index("--") + 1 :]
    product = testbed.products.add()
    async with connect(entry | {"command": sys.executable, "args": arguments}, product.id) as call:
        await call("get_price")
        assert (await call("set_price", cents=90)).startswith("428")
    assert product.prices == []
