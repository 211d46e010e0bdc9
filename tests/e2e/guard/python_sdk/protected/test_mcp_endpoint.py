"""The MCP SDK's server and client, with tools that open their sessions from the module's engine."""

import asyncio
import contextvars
import threading
from contextlib import asynccontextmanager, suppress

import httpx2
import pytest
import uvicorn
from mcp import Client, MCPError
from mcp.client.streamable_http import streamable_http_client
from mcp.server.mcpserver import Context, MCPServer
from mcp.types import ElicitResult
from pydantic import BaseModel
from ringfence.guard import Guard
from ringfence.guard.json_rpc import mcp
from ringfence.guard.starlette import endpoint
from ringfence.testing import local_grants
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker
from starlette.responses import JSONResponse
from starlette.testclient import TestClient

from harness.ports import reserve_port
from harness.selection import in_ci
from harness.wait import wait_until

from ..library.support import url_of
from .support import Note, agent_of

pytestmark = pytest.mark.anyio

POSITION = "Ringfence-Read-Position"
TOOLS = mcp({"get": {"read": True}, "put": "edit", "ask": "edit"})
# The driver, the client's protocol, and the options of the server.
SET_UPS = {
    "sync, session, stream": ("psycopg", "legacy", {}),
    "async, newest": ("asyncpg", "auto", {}),
    "sync, newest, JSON": ("psycopg", "auto", {"json_response": True}),
    "async, session, JSON": ("asyncpg", "legacy", {"json_response": True}),
    "async, session, stream": ("asyncpg", "legacy", {}),
    "sync, stateless, stream": ("psycopg", "legacy", {"stateless_http": True}),
    "async, stateless, JSON": ("asyncpg", "legacy", {"stateless_http": True, "json_response": True}),
}


class Reply(BaseModel):
    text: str


def assign(db, id, text):
    note = db.get(Note, id)
    if text is not None:
        note.text = text
        db.flush()
        if not text:
            raise ValueError("the text is empty")
        db.commit()
    return note.text


def server_on(engine):
    server = MCPServer("notes")

    def tool(id: int, text: str | None = None) -> str:
        with sessionmaker(engine)() as db:
            return assign(db, id, text)

    async def async_tool(id: int, text: str | None = None) -> str:
        async with async_sessionmaker(engine)() as db:
            return await db.run_sync(assign, id, text)

    for name in ("get", "put", "unlisted"):
        server.tool(name)(async_tool if engine.dialect.is_async else tool)

    @server.tool()
    async def ask(context: Context) -> str:
        return (await context.elicit("Which text?", Reply)).action

    return server


@pytest.fixture(scope="module", params=in_ci(SET_UPS, "sync, session, stream", "async, newest"))
def service(request, shared_dsn, grants):
    driver, mode, options = SET_UPS[request.param]
    engine = (create_engine if driver == "psycopg" else create_async_engine)(url_of(shared_dsn, driver))
    guard, port = Guard(shared_dsn, jwks=grants._jwks(), agent=agent_of), reserve_port()
    app = server_on(engine).streamable_http_app(**options)
    endpoint(guard, app, "/mcp", TOOLS, prefix="note", database=engine)
    server = uvicorn.Server(uvicorn.Config(app, port=port, log_config=None, timeout_graceful_shutdown=1))

    async def serve():
        await server.serve()
        await (engine.dispose() or asyncio.sleep(0))

    (thread := threading.Thread(target=lambda: asyncio.run(serve()))).start()
    assert wait_until("the server listens", lambda: server.started or not thread.is_alive())
    yield f"http://127.0.0.1:{port}/mcp", mode
    server.should_exit = True
    thread.join()


@asynccontextmanager
async def connect(service, account):
    """Yield a function that calls a tool, and returns its text or `None`, and the HTTP response."""
    (url, mode), responses = service, []

    async def keep(response):
        if b'"tools/call"' in response.request.content:
            await response.aread()
            responses.append(response)

    async def elicit(*_):
        return ElicitResult(action="decline")

    options = {"headers": {"Authorization": account}, "event_hooks": {"response": [keep]}, "trust_env": False}
    async with (
        httpx2.AsyncClient(**options) as http,
        Client(
            streamable_http_client(url, http_client=http), mode=mode, elicitation_callback=elicit
        ) as client,
    ):

        async def call(tool, headers, **arguments):
            http.headers, result = {"Authorization": account} | headers, None
            with suppress(MCPError):
                result = await client.call_tool(tool, arguments)
            http.headers = {"Authorization": account}
            return result.content[0].text if result and not result.is_error else None, responses[-1]

        yield call


async def after_read(call, note):
    _, read = await call("get", {"Ringfence-Read": "true"}, id=note.id)
    return note.headers("note/**", versioned=False) | {POSITION: read.headers[POSITION]}


@pytest.mark.matrix_except("async, newest")
async def test_a_tool_needs_a_current_read_and_its_replay_reaches_the_client(service, note):
    async with connect(service, "bot") as call, connect(service, "ann") as call_as_person:
        stale = await after_read(call, note)
        assert (await call_as_person("unlisted", {}, id=note.id, text="ann"))[0] == "ann"
        # For the second text, SQLAlchemy sends no update.
        for text in ("bot", "ann"):
            assert (await call("put", stale, id=note.id, text=text))[1].status_code == 412

        headers = await after_read(call, note)
        failed = (await call("put", headers, id=note.id, text=""))[1]
        assert (failed.status_code, '"isError":true' in failed.text, note.text) == (422, True, "ann")

        for outcome in ("created", "replayed"):
            text, response = await call("put", headers, id=note.id, text="bot")
            assert (text, response.headers["ringfence-outcome"], note.text) == ("bot", outcome, "bot")


@pytest.mark.matrix_except("async, newest")
async def test_an_agent_changes_no_row_through_another_tool(service, note):
    async with connect(service, "bot") as call:
        headers = await after_read(call, note)
        assert (await call("unlisted", headers, id=note.id, text="bot"))[1].status_code == 403
        assert (await call("get", {}, id=note.id, text="bot"))[0] is None
        assert note.text == "old"


@pytest.mark.matrix_except("async, newest")
async def test_a_write_that_asks_its_client_fails_instead_of_waiting(service, note):
    async with connect(service, "bot") as call:
        text, response = await call("ask", await after_read(call, note))
    # Without a stream in a session, the SDK itself refuses the request.
    assert text is None
    assert response.status_code == 422 or "elicitation/create during a write" in response.json()["detail"]


@pytest.mark.parametrize("method", ["initialize", "ping"])
def test_only_the_tasks_of_an_agents_session_stay_tagged(shared_dsn, engine, note, method):
    """Version 1 of the SDK runs a session's tools in the context of its `initialize`."""
    guard, contexts = Guard(shared_dsn, agent=agent_of), []

    async def app(scope, receive, send):
        contexts.append(contextvars.copy_context())
        await JSONResponse({})(scope, receive, send)

    with local_grants(guard), sessionmaker(engine)() as db:
        client = TestClient(endpoint(guard, app, "/mcp", TOOLS, prefix="note", database=engine))
        client.post("/mcp", json={"id": 1, "method": method}, headers={"Authorization": "bot"})
        with suppress(Exception):
            contexts[0].run(assign, db, note.id, "bot")
    assert note.text == ("old" if method == "initialize" else "bot")
