"""Notes on a protected table, at `/mcp` and at `/graphql`."""

import os
from typing import Any

from graphql import build_schema, graphql_sync
from mcp.server.mcpserver import MCPServer
from mcp.server.mcpserver.exceptions import ToolError
from psycopg import Connection
from psycopg_pool import ConnectionPool
from ringfence.guard import Guard, migrate
from ringfence.guard.graphql import graphql
from ringfence.guard.json_rpc import mcp
from ringfence.guard.starlette import endpoint
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import JSONResponse

DSN = os.environ["DATABASE_URL"]
SCHEMA = build_schema(
    "type Query { show(id: ID!): String } type Mutation { append(id: ID!, text: String!): String }"
)

with Connection.connect(DSN) as setup:
    migrate(setup)
    setup.execute("CREATE TABLE notes (id text PRIMARY KEY, text text NOT NULL DEFAULT '')")
    setup.execute("SELECT ringfence.protect('notes', 'note/{id}')")

guard = Guard(DSN, tenant=os.environ["TENANT"])
pool, server = ConnectionPool(DSN, min_size=2, open=True), MCPServer("notes")


@server.tool()
def show(id: str) -> str:
    with pool.connection() as db:
        [(text,)] = db.execute("SELECT text FROM notes WHERE id = %s", [id])
    return str(text)


@server.tool()
def append(id: str, text: str) -> str:
    with pool.connection() as db:
        [(whole,)] = db.execute("UPDATE notes SET text = text || %s WHERE id = %s RETURNING text", [text, id])
        if text == "rude":
            raise ToolError("the text is rude")
    return str(whole)


async def execute(request: Request) -> JSONResponse:
    body = await request.json()
    root = {"show": lambda _, **args: show(**args), "append": lambda _, **args: append(**args)}
    options = {"variable_values": body["variables"], "operation_name": body["operationName"]}
    result = await run_in_threadpool(graphql_sync, SCHEMA, body["query"], root, **options)
    return JSONResponse(result.formatted)


WRITES: dict[str, Any] = {
    "append": {"action": "edit", "resource": lambda args: f"note/{args['id']}", "atomic": True}
}
server.custom_route("/graphql", ["POST"])(execute)
app: Any = server.streamable_http_app(stateless_http=True)
for path, operations in [("/mcp", mcp(WRITES | {"show": {"read": True}})), ("/graphql", graphql(WRITES))]:
    app = endpoint(guard, app, path, operations, prefix="notes", database=pool)
