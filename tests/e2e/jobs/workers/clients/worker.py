"""Writes with a real client, fails inside that step, and retries the job. Usage: worker.py CLIENT ID"""

import asyncio
import os
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from importlib import import_module
from typing import Any

import ringfence
from ringfence import AsyncTakenLease

GATEWAY = os.environ["RINGFENCE_GATEWAY_URL"]
Write = Callable[[], Awaitable[object]]


async def stripe(lease: AsyncTakenLease) -> AsyncIterator[Write]:
    library: Any = import_module("stripe")
    library.enable_telemetry = False
    token = (await lease.env())["RINGFENCE_TOKEN"]
    api = library.StripeClient(token, base_addresses={"api": f"{GATEWAY}/stripe"})
    yield lambda: asyncio.to_thread(lambda: api.v1.refunds.create({"charge": "ch_1", "amount": 5}).id)


async def boto3(lease: AsyncTakenLease) -> AsyncIterator[Write]:
    token = (await lease.env())["RINGFENCE_TOKEN"]
    s3 = import_module("boto3").Session("-", "-", token).client("s3", endpoint_url=f"{GATEWAY}/files")
    yield lambda: asyncio.to_thread(lambda: s3.put_object(Bucket="reports", Key=lease.job, Body=b"a")["ETag"])


async def github(lease: AsyncTakenLease) -> AsyncIterator[Write]:
    library, token = import_module("github"), (await lease.env())["RINGFENCE_TOKEN"]
    api = library.Github(auth=library.Auth.Token(token), base_url=f"{GATEWAY}/github", lazy=True)
    yield lambda: asyncio.to_thread(
        lambda: api.get_repo("acme/widgets").get_issue(7).create_comment("Late").body
    )


async def command(lease: AsyncTakenLease) -> AsyncIterator[Write]:
    async def run() -> str:
        curl = [
            "curl",
            "-sS",
            "--fail-with-body",
            "-d",
            "charge=ch_1",
            "http://stripe.example.test/v1/refunds",
        ]
        return subprocess.check_output(["ringfence", "exec", "--", *curl], env=await lease.env(), text=True)

    yield run


async def mcp_http(lease: AsyncTakenLease) -> AsyncIterator[Write]:
    import httpx2
    from mcp import Client
    from mcp.client.streamable_http import streamable_http_client

    auth: Any = ringfence.GatewayAuth(lease)
    async with (
        httpx2.AsyncClient(auth=auth, timeout=60) as http,
        Client(streamable_http_client(f"{GATEWAY}/notes/mcp", http_client=http)) as host,
    ):
        yield await tool_of(host, lease)


async def mcp_stdio(lease: AsyncTakenLease) -> AsyncIterator[Write]:
    from mcp import Client, StdioServerParameters

    async with Client(
        StdioServerParameters(command="ringfence", args=["mcp"], env=await lease.env())
    ) as host:
        yield await tool_of(host, lease)


async def tool_of(host: Any, lease: AsyncTakenLease) -> Write:
    async def write() -> object:
        return (await host.call_tool("write", {"path": lease.job, "text": "written"})).content[0].text

    # Outside a step, only a read is possible.
    assert not (await host.call_tool("read", {"path": lease.job})).is_error
    assert "step" in str(await write())
    return write


async def attempt(client: ringfence.AsyncClient) -> object:
    async def step() -> object:
        result = await write()
        if lease.attempt == 1:
            raise RuntimeError(f"the first attempt fails after {result}")
        return result

    connect = asynccontextmanager(globals()[sys.argv[1]])
    async with client.take(sys.argv[2], ttl=60) as lease, connect(lease) as write:
        return await lease.step("write", step)


async def main() -> None:
    async with ringfence.AsyncClient() as client:
        print(await asyncio.gather(attempt(client), return_exceptions=True), file=sys.stderr)
        print(await attempt(client))


asyncio.run(main())
