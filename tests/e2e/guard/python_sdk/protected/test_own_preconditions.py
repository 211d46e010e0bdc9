"""An application's own check of `If-Match` does not see the guard's version."""

from typing import Annotated

import fastapi
import flask
import httpx
import pytest
from ringfence.guard import fastapi as on_fastapi
from ringfence.guard import flask as on_flask
from ringfence.guard import starlette as on_starlette
from sqlalchemy.orm import Session
from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route
from starlette.testclient import TestClient

from .test_adapters import OPTIONS

OWN = 'W/"own"'


def optional(if_match: Annotated[str | None, fastapi.Header()] = None):
    return if_match


def required(if_match: Annotated[str, fastapi.Header()]):
    return if_match


def fastapi_client(guard, db, read=optional, **options):
    @(app := fastapi.FastAPI()).put("/notes/{id}")
    @on_fastapi.guarded(guard, **OPTIONS, **options)
    def edit(id: int, db: Annotated[Session, fastapi.Depends(lambda: db)], seen=fastapi.Depends(read)):  # noqa: B008
        return [seen]

    on_fastapi.install(app)
    return TestClient(app)


def starlette_client(guard, db, **options):
    @on_starlette.guarded(guard, database=lambda _: db, **OPTIONS, **options)
    def edit(request):
        return JSONResponse([request.headers.get("If-Match")])

    on_starlette.install(app := Starlette(routes=[Route("/notes/{id}", edit, methods=["PUT"])]))
    return TestClient(app)


def flask_client(guard, db, **options):
    @(app := flask.Flask(__name__)).put("/notes/<id>")
    @on_flask.guarded(guard, database=lambda: db, **OPTIONS, **options)
    def edit(id):
        return [flask.request.headers.get("If-Match")]

    on_flask.install(app)
    return httpx.Client(transport=httpx.WSGITransport(app), base_url="http://localhost")


@pytest.fixture
def session(engine):
    with Session(engine) as session:
        yield session


@pytest.mark.parametrize("serve", [fastapi_client, starlette_client, flask_client])
def test_a_handler_sees_only_its_own_etags(serve, guard, session, note):
    def put(headers, **options):
        return serve(guard, session, **options).put(note.path, headers=headers)

    assert put({"If-Match": OWN}).json() == [OWN]
    assert put(note.headers()).json() == [None]
    assert put(note.headers() | {"If-Match": OWN, "Ringfence-If-Version": note.etag}).json() == [OWN]
    assert put(note.headers() | {"If-Match": '"999999"'}).json()["expected_etag"] == '"999999"'
    assert put(note.headers(), command_headers=["If-Match"]).json() == [note.etag]


def test_a_required_parameter_of_fastapi_keeps_the_header(guard, session, note):
    client = fastapi_client(guard, session, required)
    assert client.put(note.path, headers=note.headers()).json() == [note.etag]
