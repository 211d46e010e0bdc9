"""An agent's request changes no protected row outside a guarded write. Django has its own project."""

import contextvars
from typing import Annotated

import fastapi
import flask
import httpx
import psycopg
import pytest
from fastapi.responses import StreamingResponse
from fastapi.testclient import TestClient
from ringfence.guard import Guard
from ringfence.guard import fastapi as on_fastapi
from ringfence.guard import flask as on_flask
from ringfence.testing import local_grants
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from .support import Note, agent_of

ANN, BOT, READER = {"Authorization": "ann"}, {"Authorization": "bot"}, {"Ringfence-Read": "true"}
LISTED = ["POST /listed/{id}", "GET /listed/{id}"]
OPTIONS = {"resource": "note/{id}", "action": "edit", "protected": True}


def tagged():
    return pytest.raises((psycopg.Error, DBAPIError), match="outside a guarded write")


@pytest.fixture
def own_guard(shared_dsn):
    with local_grants(guard := Guard(shared_dsn, agent=agent_of, unguarded=LISTED)) as guard.grants:
        yield guard


@pytest.fixture
def append(shared_dsn):
    with psycopg.connect(shared_dsn, autocommit=True) as helper:
        yield lambda id: str(
            helper.execute("UPDATE notes SET text = text || '!' WHERE id = %s", [id]).rowcount
        )


@pytest.fixture
def fastapi_client(own_guard, engine, append):
    def open_session():
        with Session(engine) as db:
            yield db
            db.commit()

    def charge(id: int):
        append(id)

    app, own_session = fastapi.FastAPI(), Annotated[Session, fastapi.Depends(open_session)]
    app.api_route("/listed/{id}", methods=["GET", "POST"])(charge)
    app.get("/direct/{id}")(charge)

    @app.get("/broken")
    def broken():
        return 1 / 0

    @app.get("/stream/{id}")
    def stream(id: int):
        return StreamingResponse(map(append, [id]))

    @app.get("/teardown/{id}")
    def leave_change(id: int, db: own_session):
        db.get(Note, id).text += "!"

    @app.get("/task/{id}")
    def read_with_task(id: int, tasks: fastapi.BackgroundTasks):
        tasks.add_task(append, id)

    @app.put("/task/{id}")
    @app.put("/charged/{id}", dependencies=[fastapi.Depends(charge)])
    @on_fastapi.guarded(own_guard, **OPTIONS)
    def edit(id: int, db: own_session, tasks: fastapi.BackgroundTasks):
        db.get(Note, id).text = "agent"
        db.commit()
        tasks.add_task(append, id)

    @app.websocket("/socket/{id}")
    async def socket(id: int, connection: fastapi.WebSocket):
        await connection.accept()
        await connection.send_text(append(id))

    @app.middleware("http")
    async def pass_on(request, call_next):
        return await call_next(request)

    on_fastapi.install(app)
    return TestClient(app)


@pytest.fixture
def flask_client(own_guard, engine, append):
    app, db = flask.Flask(__name__), scoped_session(sessionmaker(engine))
    app.testing = True
    app.add_url_rule("/listed/<int:id>", "listed", append, methods=["GET", "POST"])
    app.add_url_rule("/direct/<int:id>", "direct", append)
    app.add_url_rule("/broken", "broken", lambda: 1 / 0)
    app.add_url_rule("/stream/<int:id>", "stream", lambda id: flask.Response(map(append, [id])))

    @app.before_request
    def charge():
        if flask.request.path.startswith("/charged"):
            append(flask.request.view_args["id"])

    @app.teardown_request
    def commit(_):
        try:
            db.commit()
        finally:
            db.remove()

    @app.get("/teardown/<int:id>")
    def leave_change(id):
        db.get(Note, id).text += "!"
        return ""

    @app.get("/task/<int:id>")
    def read_with_task(id):
        (response := flask.Response()).call_on_close(lambda: context.run(append, id))
        context = contextvars.copy_context()
        return response

    @app.put("/task/<int:id>")
    @app.put("/charged/<int:id>")
    @on_flask.guarded(own_guard, database=db, **OPTIONS)
    def edit(id):
        db.get(Note, id).text = "agent"
        db.commit()
        return read_with_task(id)

    on_flask.install(app)
    return httpx.Client(transport=httpx.WSGITransport(app), base_url="http://localhost")


@pytest.fixture(params=["fastapi", "flask"])
def http(request):
    return request.getfixturevalue(f"{request.param}_client")


def write_headers(own_guard, note):
    return note.headers() | {"Ringfence-Grant": own_guard.grants.issue(note.resource)}


@pytest.mark.parametrize("path", ["direct", "stream", "teardown"])
def test_only_a_person_writes_through_a_get(http, note, path):
    for headers in (BOT, READER):
        with tagged():
            http.get(f"/{path}/{note.id}", headers=headers)
    assert note.text == "old"

    assert http.get(f"/{path}/{note.id}", headers=ANN).is_success and note.text == "old!"


@pytest.mark.matrix_except("flask")
@pytest.mark.parametrize("stack", ["fastapi", "flask"])
def test_a_get_that_fails_on_its_change_tells_an_agent_the_remedy(request, stack, note):
    # A server does not pass the application's errors to its client.
    http = request.getfixturevalue(f"{stack}_client")
    if stack == "flask":
        http._transport.app.testing = False
    else:
        http = TestClient(http.app, raise_server_exceptions=False)

    for headers in (BOT, READER):
        response = http.get(f"/direct/{note.id}?page=1", headers=headers)
        assert (response.status_code, note.text) == (403, "old")
        assert (response.json()["error"], response.json()["field"]) == ("forbidden", "route")
        assert response.json()["detail"].startswith(f"GET /direct/{note.id} changes a protected row")
    assert http.get("/broken", headers=BOT).status_code == 500
    assert http.get(f"/listed/{note.id}", headers=BOT).is_success and note.text == "old!"


def test_only_a_person_writes_through_a_websocket(fastapi_client, note):
    def send(headers):
        with fastapi_client.websocket_connect(f"/socket/{note.id}", headers=dict(headers)) as socket:
            socket.receive_text()

    for headers in (BOT, READER):
        with tagged():
            send(headers)
    send(ANN)
    assert note.text == "old!"


def test_a_dependency_cannot_commit_a_change_before_the_handler(http, own_guard, note):
    with tagged():
        http.put(f"/charged/{note.id}", headers=write_headers(own_guard, note))
    assert note.text == "old"


def test_a_listed_route_is_not_tagged(http, note):
    for method in ("GET", "POST"):
        assert http.request(method, f"/listed/{note.id}", headers=BOT | READER).is_success
    assert note.text == "old!!"


def test_a_background_task_writes_after_the_response(http, own_guard, note):
    assert http.put(f"/task/{note.id}", headers=write_headers(own_guard, note)).is_success
    assert http.get(f"/task/{note.id}", headers=BOT).is_success
    assert note.text == "agent!!"
