"""One attempt at a job whose step reads a note and appends to it. TypeScript has `endpoint-worker.js`."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import httpx
import ringfence
from ringfence.graphql import is_graphql_read
from ringfence.json_rpc import mcp_reads

Call = Callable[[str, dict[str, str]], Awaitable[str]]
DOCUMENT = """
    query show($id: ID!) { result: show(id: $id) }
    mutation append($id: ID!, $text: String!) { result: append(id: $id, text: $text) }"""


@asynccontextmanager
async def graphql_client(job: ringfence.AsyncTakenLease, url: str) -> AsyncIterator[Call]:
    async def call(name: str, variables: dict[str, str]) -> str:
        body = {"query": DOCUMENT, "operationName": name, "variables": variables}
        response = await http.post(url, json=body)
        result = response.json()
        return str(result["data"]["result"]) if response.is_success else response.text

    async with httpx.AsyncClient(auth=ringfence.GuardAuth(job, read=is_graphql_read), timeout=60) as http:
        yield call


@asynccontextmanager
async def mcp_client(job: ringfence.AsyncTakenLease, url: str) -> AsyncIterator[Call]:
    # The import takes two seconds, which the collection of the tests should not cost.
    import httpx2
    from mcp import Client, MCPError
    from mcp.client.streamable_http import streamable_http_client

    async def call(name: str, arguments: dict[str, str]) -> str:
        try:
            result: Any = await client.call_tool(name, arguments)
        except MCPError as error:
            if not error.data:
                raise
            return str(error)
        return str(result.content[0].text)

    auth: Any = ringfence.GuardAuth(job, read=mcp_reads(["show"]))
    async with (
        httpx2.AsyncClient(auth=auth, timeout=60) as http,
        Client(streamable_http_client(url, http_client=http, keep_open_on_network_error=True)) as client,
    ):
        yield call


async def attempt(plan: dict[str, Any]) -> dict[str, Any]:
    """Return what each write has returned, and the name of the step's error."""
    seen: dict[str, Any] = {"results": [], "error": None}
    connect = mcp_client if plan["url"].endswith("/mcp") else graphql_client

    async def edit() -> None:
        for _ in range(plan["reads"]):
            await call("show", {"id": plan["id"]})
        try:
            seen["results"].append(await call("append", {"id": plan["id"], "text": plan["text"]}))
        except ringfence.ApprovalPending:
            seen["results"].append("pending")
            raise

    async def step() -> None:
        await (job.retry_on_conflict(edit) if plan["retries"] else edit())

    async with ringfence.AsyncClient(plan["cluster"], plan["token"]) as client:
        try:
            async with client.take(plan["job"], ttl=60) as job, connect(job, plan["url"]) as call:
                await job.step("append", step)
        except* Exception as group:
            seen["error"] = _name_of(group)
    return seen


def _name_of(error: BaseException) -> str:
    return _name_of(error.exceptions[0]) if isinstance(error, ExceptionGroup) else type(error).__name__
