"""Write routes without a decorator, on FastAPI, Starlette and Flask. `django_project` has Django's cases."""

import functools
import json
from typing import Annotated

import fastapi
import flask
import httpx
import pytest
from ringfence import ConfigurationError
from ringfence.guard import Guard
from ringfence.guard import fastapi as on_fastapi
from ringfence.guard import flask as on_flask
from ringfence.guard import starlette as on_starlette
from ringfence.testing import local_grants
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from starlette.applications import Starlette
from starlette.responses import Response
from starlette.routing import Route
from starlette.testclient import TestClient

from guard.sql.support import PREVIEW, error_of

from .test_adapters import OPTIONS

BOT, ANN = {"Authorization": "bot"}, {"Authorization": "ann"}
FORBIDDEN = (403, "forbidden")
LISTED = ["POST /other/login", "PUT /other/drafts/{id}", "POST /other/auth/{*rest}"]
METHODS = ["GET", "POST", "PUT", "DELETE", "MOVE"]


class NotLoggedIn(Exception):
    pass


def agent(request):
    if not (user := request.headers.get("authorization")):
        raise NotLoggedIn
    if user == "outage":
        raise TimeoutError
    return user if user == "bot" else None


def fastapi_app(guard, db, calls):
    app, router = fastapi.FastAPI(), fastapi.APIRouter()
    app.add_exception_handler(NotLoggedIn, lambda *_: Response(status_code=401))

    @app.put("/notes/{id}")
    @on_fastapi.guarded(guard, **OPTIONS)
    def edit(id: int, db: Annotated[Session, fastapi.Depends(lambda: db())]):
        pass

    @router.api_route("/{rest:path}", methods=METHODS)
    async def other(request: fastapi.Request):
        calls.append(await request.body())

    app.include_router(router, prefix="/other")
    return app


def fastapi_client(guard, db, calls):
    on_fastapi.install(app := fastapi_app(guard, db, calls))
    return TestClient(app)


def starlette_client(guard, db, calls):
    async def other(request):
        calls.append(await request.body())
        return Response()

    edit = on_starlette.guarded(guard, database=lambda _: db, **OPTIONS)(lambda _: Response())
    routes = [
        Route("/notes/{id}", edit, methods=["PUT"]),
        Route("/other/{rest:path}", other, methods=METHODS),
    ]
    app = Starlette(routes=routes, exception_handlers={NotLoggedIn: lambda *_: Response(status_code=401)})
    on_starlette.install(app)
    return TestClient(app)


def flask_client(guard, db, calls, authenticate=lambda view: view):
    app = flask.Flask(__name__)
    app.testing = True
    app.register_error_handler(NotLoggedIn, lambda _: ("", 401))
    app.put("/notes/<id>")(authenticate(on_flask.guarded(guard, database=db, **OPTIONS)(lambda id: "")))

    @app.route("/other/<path:rest>", methods=METHODS)
    def other(rest):
        calls.append(flask.request.get_data())
        return ""

    on_flask.install(app)
    return httpx.Client(transport=httpx.WSGITransport(app), base_url="http://localhost")


ADAPTERS = pytest.mark.parametrize("serve", [fastapi_client, starlette_client, flask_client])


@pytest.fixture
def session(engine):
    yield (session := scoped_session(sessionmaker(engine), scopefunc=bool))
    session.remove()


@ADAPTERS
def test_agents_write_only_to_guarded_and_listed_routes(serve, shared_dsn, session, note):
    guard, calls = Guard(shared_dsn, agent=agent, unguarded=LISTED), []
    with local_grants(guard) as grants, serve(guard, session, calls) as client:
        for route in ("POST archive", "MOVE a", "DELETE login", "POST login/x", "PUT drafts/1/publish"):
            method, path = route.split()
            for headers in (BOT, PREVIEW, ANN | {"Ringfence-Grant": "revoked"}):
                assert error_of(client.request(method, f"/other/{path}", headers=headers)) == FORBIDDEN
        assert error_of(client.post("/other/login", headers=PREVIEW)) == (400, "invalid_precondition")
        assert client.post("/missing", headers=BOT).status_code == 404
        with pytest.raises(TimeoutError):
            client.post("/other/archive", headers={"Authorization": "outage"})
        assert not calls

        passing = [(route, BOT) for route in ("GET a", "POST login?next=/", "PUT drafts/1", "POST auth/a/b")]
        for route, headers in [*passing, ("POST archive", ANN), ("POST sign-up", {})]:
            method, path = route.split()
            assert client.request(method, f"/other/{path}", headers=headers, content=route).is_success
            assert calls.pop() == route.encode()

        headers = note.headers() | {"Ringfence-Grant": grants.issue(note.resource)}
        assert client.put(note.path, headers=headers).headers["ringfence-outcome"] == "created"


def look_up(client, grant, path, method="POST", keys=()):
    """Return the lookup's result, or `None` if the application has responded."""
    lookup = json.dumps({"method": method, "keys": keys})
    response = client.get(path, headers={"Ringfence-Grant": grant, "Ringfence-Lookup": lookup})
    return response.json() if response.headers.get("ringfence-outcome") == "lookup" else None


@pytest.mark.matrix_except("starlette_client")
@ADAPTERS
def test_only_refused_routes_answer_lookups(serve, shared_dsn, session, note):
    guard, calls = Guard(shared_dsn, agent=agent, unguarded=LISTED), []
    with local_grants(guard) as grants:
        client, grant = serve(guard, session, calls), grants.issue(note.resource)
        for method, path in (("POST", "/other/a"), ("MOVE", "/other/a"), ("PUT", "/other/login")):
            assert look_up(client, grant, path, method, ["a"]) == {"fenced": True, "records": {}}
        assert not calls

        for method in ("POST", "post", "GET", ""):
            assert look_up(client, grant, "/other/login", method) is None
        assert look_up(client, grant, "/missing") is None


@pytest.mark.matrix_except("fastapi_client", "flask_client")
@ADAPTERS
def test_a_lookup_on_a_refused_route_holds_for_a_replica_that_guards_it(serve, shared_dsn, session, note):
    guard = Guard(shared_dsn, agent=agent)
    with local_grants(guard) as grants:
        newer, older = flask.Flask(__name__), serve(guard, session, [])
        newer.post("/other/<id>")(on_flask.guarded(guard, database=session, **OPTIONS)(lambda id: ""))
        on_flask.install(newer)

        path, grant = f"/other/{note.id}", {"Ringfence-Grant": grants.issue(note.resource)}
        applied, late = note.headers() | grant, note.headers() | grant
        assert newer.test_client().post(path, headers=applied).status_code == 200

        key = applied["Idempotency-Key"]
        found = look_up(older, grants.issue(note.resource), path, keys=[key, late["Idempotency-Key"]])
        assert {key: each["state"] for key, each in found["records"].items()} == {key: "succeeded"}
        assert newer.test_client().post(path, headers=late).json["error"] == "stale_fence"


def test_no_guard_answers_for_a_refused_route_that_could_become_another_guards(shared_dsn, session, note):
    with local_grants(guard := Guard(shared_dsn)) as grants:
        app = fastapi_app(guard, session, [])
        app.mount("/v2", fastapi_app(Guard(shared_dsn), session, []))
        on_fastapi.install(app)
        assert look_up(TestClient(app), grants.issue(note.resource), "/other/a") is None


def test_a_mounted_application_answers_behind_its_own_login(shared_dsn, session, note):
    inner = fastapi.FastAPI()
    inner.post("/{name}")(lambda: None)
    on_fastapi.install(inner)

    @inner.middleware("http")
    async def log_in(request, call_next):
        return await call_next(request) if "authorization" in request.headers else Response(status_code=401)

    with local_grants(guard := Guard(shared_dsn, unguarded=["POST /v2/login"])) as grants:
        client, grant = fastapi_client(guard, session, []), grants.issue(note.resource)
        client.app.mount("/v2", inner)
        assert look_up(client, grant, "/v2/archive") is None
        client.headers.update(BOT)
        assert look_up(client, grant, "/v2/archive")["fenced"]
        assert look_up(client, grant, "/v2/login") is None


@pytest.mark.matrix_except("fastapi_client", "flask_client")
@ADAPTERS
def test_undeclared_routes_are_closed_by_default(serve, guard, session):
    with serve(guard, session, []) as client:
        assert error_of(client.post("/other/archive", headers=BOT)) == FORBIDDEN
        assert client.post("/other/archive", headers=ANN).is_success


@pytest.mark.matrix_except("fastapi_client", "flask_client")
@ADAPTERS
def test_without_an_agent_function_the_headers_decide(serve, shared_dsn, session):
    client = serve(Guard(shared_dsn), session, [])
    assert error_of(client.post("/other/a", headers=PREVIEW)) == FORBIDDEN
    assert client.post("/other/a", headers=BOT).is_success


@pytest.mark.parametrize("style", ["dependency", "state"])
def test_a_routes_own_dependency_authenticates_once(shared_dsn, session, style):
    def log_in(request: fastapi.Request, authorization: Annotated[str, fastapi.Header()]):
        if authorization == "webhook":
            raise fastapi.HTTPException(401)
        logins.append(authorization)
        request.state.account = agent(request)
        return request.state.account

    def from_dependency(account: Annotated[str | None, fastapi.Depends(log_in)]):
        return account

    function = from_dependency if style == "dependency" else lambda r: getattr(r.state, "account", None)
    client, logins = fastapi_client(Guard(shared_dsn, agent=function), session, []), []
    client.app.post("/archive", dependencies=[fastapi.Depends(log_in)])(lambda: logins.append("handler"))
    assert error_of(client.post("/archive", headers=BOT)) == FORBIDDEN
    assert client.post("/archive", headers=ANN).is_success
    assert logins == ["bot", "ann", "handler"]
    for headers in ({}, {"Authorization": "webhook"}):
        assert client.post("/other/hook", headers=headers).is_success


@pytest.mark.parametrize("kind", ["plain", "installed", "opaque"])
def test_a_mounted_application_is_no_side_door(shared_dsn, session, kind):
    inner = fastapi.FastAPI()
    inner.post("/{name}")(lambda: None)
    if kind == "installed":
        on_fastapi.install(inner)
    app = fastapi_client(Guard(shared_dsn, agent=agent, unguarded=["POST /v2/login"]), session, []).app
    app.mount("/v2", Response() if kind == "opaque" else inner)

    client = TestClient(app, root_path="/proxy")
    assert error_of(client.post("/proxy/v2/archive", headers=BOT)) == FORBIDDEN
    assert client.post("/proxy/v2/archive", headers=ANN).is_success
    assert client.post("/proxy/v2/login", headers=BOT).is_success


def test_the_handler_gets_a_body_that_agent_has_read(shared_dsn, session):
    async def by_body(request):
        return "bot" if await request.body() == b"bot" else None

    client = starlette_client(Guard(shared_dsn, agent=by_body), session, calls := [])
    assert [client.post("/other/a", content=body).status_code for body in ("bot", "ann")] == [403, 200]
    assert calls == [b"ann"]


def test_a_list_that_cannot_be_enforced_fails_the_guarded_write(shared_dsn, session, note):
    def authenticate(view):
        @functools.wraps(view)
        def wrapper(id):
            flask.g.account = agent(flask.request)
            return view(id=id)

        return wrapper

    app = fastapi_app(Guard(shared_dsn, agent=agent), session, [])
    with pytest.raises(ConfigurationError, match="call `install"):
        TestClient(app).put(note.path, headers=note.headers())

    guard = Guard(shared_dsn, agent=lambda _: flask.g.get("account"))
    with local_grants(guard), pytest.raises(ConfigurationError, match="only inside the view"):
        flask_client(guard, session, [], authenticate).put(note.path, headers=note.headers())


@pytest.mark.parametrize(
    "entries", ["POST /a", ["/a"], ["post /a"], ["POST a"], ["POST "], ["POST /<id>"], ["POST /{*a}/b"], [7]]
)
def test_a_malformed_list_is_refused(shared_dsn, entries):
    with pytest.raises(ConfigurationError, match="POST /login"):
        Guard(shared_dsn, unguarded=entries)
