"""One application on FastAPI, Starlette and Flask. Its middleware loads the note before the handler."""

from typing import Annotated
from unittest import mock

import fastapi
import flask
import flask_restful
import httpx
import pytest
from ringfence import ConfigurationError
from ringfence.guard import Guard, Write
from ringfence.guard import fastapi as on_fastapi
from ringfence.guard import flask as on_flask
from ringfence.guard import starlette as on_starlette
from ringfence.testing import local_grants
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from starlette.applications import Starlette
from starlette.middleware.base import BaseHTTPMiddleware
from starlette.responses import JSONResponse
from starlette.routing import Mount, Route
from starlette.testclient import TestClient

from guard.sql.support import error_of

from .support import Note, agent_of

READER = {"Authorization": "bot", "Ringfence-Read": "true"}
OPTIONS = {"resource": "note/{id}", "action": "edit", "protected": True}


def save(db, note, text):
    note.text = text
    db.commit()
    return {"text": note.text}


def asgi_client(app, engine, after_load):
    async def load(request, call_next):
        with Session(engine) as request.state.db:
            request.state.note = request.state.db.get(Note, int(request.url.path.split("/")[2]))
            after_load()
            return await call_next(request)

    app.add_middleware(BaseHTTPMiddleware, dispatch=load)
    return TestClient(app)


def fastapi_client(guard, engine, after_load=bool):
    def session(request: fastapi.Request):
        return request.state.db

    Db = Annotated[Session, fastapi.Depends(session)]
    app, router = fastapi.FastAPI(), fastapi.APIRouter()

    @router.get("/{id}")
    @on_fastapi.etag(guard, "note/{id}")
    def read(id: int, request: fastapi.Request):
        if "deny" in request.query_params:
            raise fastapi.HTTPException(403)
        return {"text": request.state.note.text}

    @router.put("/{id}")
    @on_fastapi.guarded(guard, **OPTIONS)
    def edit(id: int, request: fastapi.Request, db: Db, count: int = 0):
        return save(db, request.state.note, request.query_params["text"])

    @router.post("/{id}")
    @on_fastapi.guarded(guard, "note/{id}", "ping", versioned=False)
    def ping(db: Db, write: Write):
        return write.fence

    app.include_router(router, prefix="/notes")
    on_fastapi.install(app)
    return asgi_client(app, engine, after_load)


def starlette_client(guard, engine, after_load=bool):
    @on_starlette.etag(guard, "note/{id}")
    @on_starlette.guarded(guard, database=lambda request: request.state.db, **OPTIONS)
    def view(request):
        state, query = request.state, request.query_params
        if request.method == "GET":
            return JSONResponse({"text": state.note.text}, 403 if "deny" in query else 200)
        return JSONResponse(save(state.db, state.note, query["text"]))

    app = Starlette(routes=[Mount("/notes", routes=[Route("/{id:int}", view, methods=["GET", "PUT"])])])
    on_starlette.install(app)
    return asgi_client(app, engine, after_load)


def flask_client(guard, engine, after_load=bool, database=None):
    app, db = flask.Flask(__name__), scoped_session(sessionmaker(engine))
    app.testing = True
    app.teardown_appcontext(lambda _: db.remove())

    @app.before_request
    def load():
        flask.g.note = db.get(Note, flask.request.view_args["id"])
        after_load()

    @app.route("/notes/<int:id>", methods=["GET", "PUT"])
    @on_flask.etag(guard, "note/{id}")
    @on_flask.guarded(guard, database=database or db, **OPTIONS)
    def view(id):
        if flask.request.method == "GET":
            return {"text": flask.g.note.text}, 403 if "deny" in flask.request.args else 200
        return save(db, flask.g.note, flask.request.args["text"])

    on_flask.install(app)
    return httpx.Client(transport=httpx.WSGITransport(app), base_url="http://localhost")


ADAPTERS = pytest.mark.parametrize("serve", [fastapi_client, starlette_client, flask_client])


@ADAPTERS
def test_only_people_write_without_a_grant(serve, guard, engine, note):
    client, url = serve(guard, engine), f"{note.path}?text=new"
    for headers, expected in [
        ({"Authorization": "bot"}, (428, "precondition_required")),
        ({"Ringfence-Preview": "true"}, (428, "precondition_required")),
        ({"Ringfence-Grant": "x"}, (401, "unauthenticated")),
        (note.headers() | {"Authorization": "ann"}, (403, "forbidden")),
    ]:
        assert error_of(client.put(url, headers=headers)) == expected
    assert note.text == "old"

    response = client.put(url, headers={"Idempotency-Key": "k", "If-Match": '"1"'}, content="not JSON")
    assert response.json() == {"text": "new"} and note.text == "new"
    assert set(response.headers) == {"content-length", "content-type"}


@pytest.mark.matrix_except("fastapi_client", "flask_client")
@ADAPTERS
def test_a_replay_needs_the_same_query_and_account(serve, guard, engine, note):
    client, headers = serve(guard, engine), note.headers()
    for outcome in ("created", "replayed"):
        response = client.put(f"{note.path}?text=a", headers=headers)
        assert (response.headers["ringfence-outcome"], response.headers["etag"]) == (outcome, note.etag)
    for text, account in (("b", "bot"), ("a", "bot2")):
        response = client.put(f"{note.path}?text={text}", headers=headers | {"Authorization": account})
        assert error_of(response) == (422, "fingerprint_conflict")
    assert note.text == "a"


@pytest.mark.matrix_except("fastapi_client", "flask_client")
@ADAPTERS
def test_an_etag_is_never_newer_than_the_content(serve, guard, engine, note):
    client = serve(guard, engine, lambda: note.sql("UPDATE notes SET text = 'person' WHERE id = {id}"))
    for text, status in (("old", 412), ("person", 200)):
        read = client.get(note.path, headers=READER)
        assert read.json() == {"text": text}
        headers = note.headers() | {"If-Match": read.headers["etag"]}
        assert client.put(f"{note.path}?text=a", headers=headers).status_code == status
    assert "etag" not in client.get(f"{note.path}?deny", headers=READER).headers


@pytest.mark.matrix_except("fastapi_client", "flask_client")
@ADAPTERS
def test_only_an_agents_read_has_an_etag_and_no_cache_mixes_them_up(serve, guard, engine, note):
    client = serve(guard, engine)
    person, agent = (client.get(note.path, headers=headers).headers for headers in ({}, READER))
    assert not {"etag", "ringfence-version", "cache-control"} & {*person}
    assert (agent["etag"], agent["cache-control"]) == (note.etag, "no-store, no-transform")
    assert client.get(note.path, headers={"Authorization": "bot"}).headers["etag"] == note.etag
    assert person["vary"] == agent["vary"] == "Ringfence-Read, Want-Ringfence-Read-Position"


def test_a_read_is_served_if_its_version_is_unavailable(engine, note, shared_dsn, caplog):
    client = fastapi_client(Guard(f"{shared_dsn} dbname=missing", agent=agent_of), engine)
    response = client.get(note.path, headers={"Authorization": "bot"})
    assert response.status_code == 200 and "etag" not in response.headers and "no ETag" in caplog.text


@pytest.mark.parametrize("returned", [False, "", 7])
def test_a_wrong_result_of_agent_is_not_a_person(shared_dsn, engine, note, returned):
    with pytest.raises(ConfigurationError, match="`agent` function returned"):
        fastapi_client(Guard(shared_dsn, agent=lambda _: returned), engine).put(f"{note.path}?text=a")


def test_people_need_both_a_protected_route_and_an_agent_function(guard, shared_dsn, engine, note):
    assert fastapi_client(guard, engine).post(note.path).status_code == 428
    with local_grants(unshared := Guard(shared_dsn)):
        assert fastapi_client(unshared, engine).put(f"{note.path}?text=a").status_code == 428


def test_people_get_fastapis_own_validation_errors(guard, engine, note):
    client, url = fastapi_client(guard, engine), f"{note.path}?count=x"
    assert client.put(url).json()["detail"][0]["type"] == "int_parsing"
    assert error_of(client.put(url, headers=note.headers())) == (400, "invalid_field")


def test_agent_can_be_a_dependency_whose_inputs_may_change_in_a_retry(shared_dsn, engine, note):
    async def agent(badge: Annotated[str, fastapi.Header()] = ""):
        return "bot" if badge else None

    with local_grants(guard := Guard(shared_dsn, agent=agent)) as grants:
        client, url = fastapi_client(guard, engine), f"{note.path}?text=a"
        assert client.put(url).status_code == 200
        headers = note.headers() | {"Ringfence-Grant": grants.issue(note.resource)}
        for outcome in ("created", "replayed"):
            assert (
                client.put(url, headers=headers | {"Badge": outcome}).headers["ringfence-outcome"] == outcome
            )


def test_a_session_that_the_handler_cannot_reach_is_refused(guard, engine):
    with pytest.raises(ConfigurationError, match="new object each time"):
        flask_client(guard, engine, database=sessionmaker(engine))


def test_a_flask_view_that_calls_another_is_one_write(guard, engine, note, grants):
    app, db = flask.Flask(__name__), scoped_session(sessionmaker(engine))
    app.teardown_appcontext(lambda _: db.remove())

    @on_flask.guarded(guard, database=db, **OPTIONS | {"action": "replace"})
    def replace(id):
        return save(db, db.get(Note, id), "inner")

    @app.patch("/notes/<int:id>")
    @on_flask.guarded(guard, database=db, **OPTIONS)
    def edit(id):
        return replace(id=id) | {"method": "PATCH"}

    on_flask.install(app)
    limited = note.headers() | {"Ringfence-Grant": grants.issue(note.resource, actions=["edit"])}
    assert app.test_client().patch(note.path, headers=limited).json["error"] == "action_not_permitted"
    response = app.test_client().patch(note.path, headers=note.headers())
    assert response.json == {"text": "inner", "method": "PATCH"} and note.text == "inner"


@pytest.mark.parametrize(
    "own", [None, {"text/plain": lambda data, *_: flask.make_response(data["text"])}], ids=["api", "resource"]
)
def test_flask_restful_represents_a_result_as_for_a_person(guard, engine, note, own):
    app, db = flask.Flask(__name__), scoped_session(sessionmaker(engine))
    app.teardown_appcontext(lambda _: db.remove())
    api = flask_restful.Api(app)

    @api.representation("text/plain")
    def shout(data, status, headers):
        return flask.make_response(data["text"].upper(), status, headers)

    @api.resource("/notes/<int:id>")
    class NoteResource(flask_restful.Resource):
        representations = own

        @on_flask.guarded(guard, database=db, **OPTIONS)
        def put(self, id):
            return save(db, db.get(Note, id), "new"), 201

    on_flask.install(app)

    def put(headers):
        response = app.test_client().put(note.path, headers=headers | {"Accept": "text/plain"})
        return (
            response.headers.get("ringfence-outcome"),
            response.status_code,
            response.mimetype,
            response.text,
        )

    expected = (200, "text/plain", "new") if own else (201, "text/plain", "NEW")
    headers = note.headers()
    assert [put(headers), put(headers), put({})] == [
        (outcome, *expected) for outcome in ("created", "replayed", None)
    ]


def test_flask_checks_each_database_once(guard, engine):
    app, db = flask.Flask(__name__), scoped_session(sessionmaker(engine))
    for name in "abc":
        app.put(f"/{name}/<id>", endpoint=name)(
            on_flask.guarded(guard, database=db, **OPTIONS)(lambda id: "")
        )
    with mock.patch.object(guard, "check", wraps=guard.check) as check:
        on_flask.install(app)
    db.remove()
    assert check.call_count == 1
