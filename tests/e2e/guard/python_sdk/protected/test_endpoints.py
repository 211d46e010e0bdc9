"""One GraphQL server on each framework, with `endpoint` in front of it."""

import asyncio
import json
import sys
from contextlib import ExitStack, contextmanager, suppress

import fastapi
import flask
import httpx
import pytest
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from ringfence import ConfigurationError
from ringfence.guard import DISCOVERY_PATH, Operations
from ringfence.guard import fastapi as on_fastapi
from ringfence.guard import flask as on_flask
from ringfence.guard import starlette as on_starlette
from ringfence.guard.json_rpc import json_rpc
from sqlalchemy import NullPool, text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import scoped_session, sessionmaker
from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route
from starlette.testclient import TestClient
from strawberry.asgi import GraphQL
from strawberry.fastapi import GraphQLRouter
from strawberry.flask.views import GraphQLView

from guard.sql.support import error_of
from harness import REPOSITORY
from harness.ports import reserve_port
from harness.process import Process
from harness.wait import wait_until

from ..library.support import client_of, url_of
from . import note_schema
from .note_schema import OPERATIONS, schema_on
from .signing import approving, holding

BOT, READER = {"Authorization": "bot"}, {"Authorization": "bot", "Ringfence-Read": "true"}
POSITION = "Ringfence-Read-Position"


def on_sessions(sessions):
    @contextmanager
    def transaction():
        with sessions() as db:
            yield lambda query: db.execute(text(query))
            db.commit()

    return schema_on(transaction)


def bare(guard, engine, **_):
    app = GraphQL(on_sessions(sessionmaker(engine)))
    return TestClient(
        on_starlette.endpoint(guard, app, "/graphql", OPERATIONS, prefix="note", database=engine)
    )


def fastapi_on_pool(guard, dsn, stack, **_):
    app, pool = fastapi.FastAPI(), stack.enter_context(ConnectionPool(dsn, min_size=2))

    @contextmanager
    def transaction():
        with pool.connection() as db:
            yield db.execute

    on_fastapi.endpoint(guard, app, "/graphql", OPERATIONS, prefix="note", database=pool)
    app.include_router(GraphQLRouter(schema_on(transaction)), prefix="/graphql")
    assert "x-ringfence" not in app.openapi()["paths"]["/graphql"]["post"]
    return TestClient(app)


def flask_on_scoped_session(guard, engine, **_):
    app, db = flask.Flask(__name__), scoped_session(sessionmaker(engine))
    app.teardown_appcontext(lambda _: db.remove())
    view = GraphQLView.as_view("graphql", schema=on_sessions(db))
    app.add_url_rule(
        "/graphql", view_func=on_flask.endpoint(guard, view, OPERATIONS, prefix="note", database=db)
    )
    on_flask.install(app)
    return httpx.Client(transport=httpx.WSGITransport(app), base_url="http://localhost")


def django(grants, dsn, stack, directory, view="GraphQLView", **_):
    port = reserve_port()
    command = [sys.executable, "-m", note_schema.__name__, str(port), dsn, json.dumps(grants._jwks()), view]
    process = Process(command, directory / "django", cwd=REPOSITORY / "tests/e2e")
    stack.callback(process.kill)
    client = stack.enter_context(httpx.Client(base_url=f"http://127.0.0.1:{port}", trust_env=False))

    def is_ready():
        assert process.running, process.stderr
        with suppress(httpx.ConnectError):
            return client.get(DISCOVERY_PATH)

    wait_until("Django listens", is_ready)
    return client


@pytest.fixture(scope="module", params=[bare, fastapi_on_pool, flask_on_scoped_session, django])
def client(request, guard, grants, engine, shared_dsn, tmp_path_factory):
    with ExitStack() as stack:
        parts = {"guard": guard, "grants": grants, "engine": engine, "dsn": shared_dsn, "stack": stack}
        yield request.param(**parts, directory=tmp_path_factory.mktemp("server"))


def send(client, query, headers):
    return client.post("/graphql", json={"query": query}, headers=headers)


def mutate(client, note, headers, field="edit", arguments="", selection="text"):
    return send(client, f"mutation {{ {field}(id: {note.id} {arguments}) {{ {selection} }} }}", headers)


def after_read(client, note):
    read = send(client, f"{{ note(id: {note.id}) }}", READER)
    return note.headers("note/**", versioned=False) | {POSITION: read.headers[POSITION]}


@pytest.mark.matrix_except("bare")
def test_a_write_needs_a_current_read_and_is_replayed(client, note):
    stale = after_read(client, note)
    assert mutate(client, note, {}).json() == {"data": {"edit": {"text": "old!"}}}
    for field in ("edit", "atomicEdit"):
        assert error_of(mutate(client, note, stale, field)) == (412, "stale_version")

    headers = after_read(client, note)
    for outcome in ("created", "replayed"):
        response = mutate(client, note, headers)
        assert (response.headers["ringfence-outcome"], note.text) == (outcome, "old!!")
        assert response.json() == {"data": {"edit": {"text": "old!!"}}}
    assert error_of(mutate(client, note, headers, selection="a: text")) == (422, "fingerprint_conflict")

    lookup = json.dumps({"method": "POST", "keys": [headers["Idempotency-Key"]]})
    found = client.get("/graphql", headers=headers | {"Ringfence-Lookup": lookup})
    assert [*found.json()["records"]] == [headers["Idempotency-Key"]]
    assert found.headers["ringfence-guard"] == response.headers["ringfence-guard"]


@pytest.mark.matrix_except("bare")
def test_only_a_person_changes_a_row_outside_a_write(client, note):
    query = f"{{ edit(id: {note.id}) {{ text }} }}"
    assert error_of(mutate(client, note, BOT)) == (428, "precondition_required")
    assert error_of(mutate(client, note, after_read(client, note), "unlisted")) == (403, "forbidden")
    for headers in (BOT, READER):
        assert send(client, query, headers).json()["errors"]
        assert client.get("/graphql", params={"query": query}, headers=headers).json()["errors"]
    assert error_of(mutate(client, note, BOT | {"Ringfence-Preview": "true"}, "login"))[0] == 400
    assert note.text == "old"

    for headers, field in (({}, "unlisted"), (BOT, "login")):
        assert "errors" not in mutate(client, note, headers, field).json()
    assert note.text == "old!!"


@pytest.mark.matrix_except("bare")
def test_a_response_with_errors_counts_only_if_its_handler_has_committed(client, note):
    headers = after_read(client, note)
    for field, arguments, selection in (("edit", "fails: true", "text"), ("atomicEdit", "", "broken")):
        refused = mutate(client, note, headers, field, arguments, selection)
        assert (refused.status_code, refused.headers.get("ringfence-outcome"), note.text) == (
            422,
            None,
            "old",
        )
        assert "the commit" in refused.json()["errors"][0]["message"]

    for outcome in ("created", "replayed"):
        kept = mutate(client, note, headers, selection="broken")
        assert (kept.status_code, kept.headers["ringfence-outcome"], note.text) == (200, outcome, "old!")
        assert kept.json()["errors"][0]["message"] == "after the commit"


@pytest.mark.matrix_except("bare")
def test_an_approver_sees_the_arguments_but_no_credential(client, grants, note):
    headers = holding(grants, after_read(client, note), note.resource)
    call = ("reviewedEdit", 'password: "hunter2"', "alias: apiKey")
    refused = mutate(client, note, headers, *call)
    assert (error_of(refused), note.text) == ((409, "approval_required"), "old")
    assert "hunter2" not in refused.text and f'"id": {note.id}' in refused.text

    headers = approving(grants, headers, refused.json())
    assert error_of(mutate(client, note, headers, *call[:2])) == (409, "approval_mismatch")
    assert mutate(client, note, headers, *call).json() == {"data": {"reviewedEdit": {"alias": "secret"}}}
    assert (error_of(mutate(client, note, headers, *call)), note.text) == ((422, "answer_too_large"), "old!")


@pytest.mark.matrix_except("bare-*")
@pytest.mark.parametrize(
    ("body", "headers", "status"),
    [
        pytest.param('{"query": "{ a }", "query": "{ b }"}', {}, 400, id="repeated member"),
        pytest.param("query=a", {"Content-Type": "application/x-www-form-urlencoded"}, 415, id="form"),
        pytest.param("{}", {"Content-Type": "application/json; charset=utf-7"}, 415, id="charset"),
        pytest.param("{}", {"Content-Encoding": "gzip"}, 415, id="compressed"),
        pytest.param(" " * (1 << 20) + "{}", {}, 413, id="large"),
    ],
)
def test_a_body_that_a_server_could_read_differently_is_refused(client, body, headers, status):
    headers = BOT | {"Content-Type": "application/json"} | headers
    response = client.post("/graphql", content=body, headers=headers)
    assert (response.status_code, response.headers["content-type"]) == (status, "application/problem+json")


@pytest.mark.matrix_except("bare")
def test_discovery_lists_each_write(client):
    routes = client.get(DISCOVERY_PATH).json()["routes"]
    assert [(it["method"], it["path"], it["operation"], it["resource"], it["action"]) for it in routes] == [
        ("POST", "/graphql", name, f"note/@{name}", "edit") for name in ("edit", "atomicEdit", "reviewedEdit")
    ]


@pytest.mark.matrix
def test_an_async_django_view_keeps_what_autocommit_would(grants, shared_dsn, cleanup, tmp_path, note):
    client = django(grants, shared_dsn, cleanup, tmp_path, "AsyncGraphQLView")
    headers = after_read(client, note)
    for outcome in ("created", "replayed"):
        kept = mutate(client, note, headers, arguments="fails: true")
        assert (kept.status_code, kept.headers["ringfence-outcome"], note.text) == (200, outcome, "old!")


def own_endpoint(guard, engine, handler, failed=None):
    """A server whose only operation is named in a header, and whose handler returns its response."""

    def operation(request):
        return {"name": "edit", "action": "edit", "atomic": False} if "x-edit" in request.headers else None

    app = Starlette(routes=[Route("/rpc", lambda _: JSONResponse(handler()), methods=["POST"])])
    on_starlette.endpoint(guard, app, "/rpc", Operations(operation, failed), prefix="note", database=engine)
    return TestClient(app)


def test_only_one_session_at_a_time_has_the_connection_of_a_write(guard, engine, note):
    sessions, update = sessionmaker(engine), text(f"UPDATE notes SET text = text || '!' WHERE id = {note.id}")
    client, left_open = own_endpoint(guard, engine, lambda: handler()), sessions()

    def write():
        headers = note.headers("note/**", versioned=False) | {POSITION: guard.read_position(), "X-Edit": "1"}
        return client.post("/rpc", headers=headers)

    def handler():
        with sessions() as first, sessions.begin() as second:
            first.execute(text("SELECT 1"))
            second.execute(update)

    assert error_of(client.post("/rpc", headers=BOT)) == (403, "forbidden")
    with pytest.raises(ConfigurationError, match="outside a guarded write"):
        write()

    def handler():  # noqa: F811
        with sessions() as discarded:
            discarded.execute(update)
        with sessions.begin() as first:
            first.execute(update)
        with engine.begin() as second:
            second.execute(update)
        left_open.execute(update)

    assert (write().headers["ringfence-outcome"], note.text) == ("created", "old!!")
    with pytest.raises(Exception, match="write that has ended"):
        left_open.commit()


def test_nothing_commits_if_failed_raises(guard, engine, note):
    with sessionmaker(engine)() as db:
        update = text(f"UPDATE notes SET text = 'new' WHERE id = {note.id}")
        client = own_endpoint(guard, lambda _: db, lambda: db.execute(update).rowcount, lambda _: 1 / divisor)
        headers = note.headers("note/**", versioned=False) | {POSITION: guard.read_position(), "X-Edit": "1"}

        divisor = 0
        with pytest.raises(ConfigurationError, match="`failed` cannot read"):
            client.post("/rpc", headers=headers)
        assert note.text == "old"
        divisor = float("inf")
        assert (client.post("/rpc", headers=headers).json(), note.text) == (1, "new")


@pytest.mark.anyio
@pytest.mark.parametrize("kind", ["engine", "pool"])
async def test_a_task_that_has_the_connection_finishes_before_the_commit(guard, shared_dsn, note, kind):
    engine = create_async_engine(url_of(shared_dsn), poolclass=NullPool)
    pool, has_begun, tasks = AsyncConnectionPool(shared_dsn, min_size=1, open=False), asyncio.Event(), []

    async def append():
        async with engine.begin() if kind == "engine" else pool.connection() as db:
            has_begun.set()
            run = db.exec_driver_sql if kind == "engine" else db.execute
            await run(f"UPDATE notes SET text = text || '!' WHERE id = {note.id}")

    async def app(scope, receive, send):
        tasks.append(asyncio.create_task(append()))
        await has_begun.wait()
        await JSONResponse({"id": 1, "result": 1})(scope, receive, send)

    methods, database = json_rpc({"append": "edit"}), engine if kind == "engine" else pool
    served = on_starlette.endpoint(guard, app, "/", methods, prefix="note", database=database)
    headers = note.headers("note/**", versioned=False) | {POSITION: guard.read_position()}
    async with pool, client_of(served) as client:
        response = await client.post("/", json={"id": 1, "method": "append"}, headers=headers)
        await tasks[0]
    assert (response.headers["ringfence-outcome"], note.text) == ("created", "old!")


@pytest.mark.parametrize(("action", "is_shared"), [("edit", True), ("delete", False)])
def test_a_command_names_its_route_if_another_endpoint_has_its_action(
    guard, grants, engine, note, action, is_shared
):
    def save(_):
        with engine.begin() as db:
            db.exec_driver_sql(f"UPDATE notes SET text = 'new' WHERE id = {note.id}")
        return JSONResponse({"id": 1, "result": 1})

    app = Starlette(routes=[Route("/a", save, methods=["POST"])])
    for path, own in (("/a", "edit"), ("/b", action)):
        methods = json_rpc({"save": {"action": own, "resource": note.resource}})
        on_starlette.endpoint(guard, app, path, methods, prefix="note", database=engine)

    headers = holding(grants, note.headers(), note.resource)
    refused = TestClient(app).post("/a", json={"id": 1, "method": "save"}, headers=headers)
    command = {"operation": "save", "arguments": {}}
    assert error_of(refused) == (409, "approval_required")
    assert refused.json()["command"] == ({"body": command, "route": "POST a save"} if is_shared else command)
