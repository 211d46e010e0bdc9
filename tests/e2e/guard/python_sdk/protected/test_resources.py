"""The names with which a job follows versions and asks for approvals, and a gateway finds its routes."""

import json

import flask
import psycopg
import pytest
from ringfence.guard import DISCOVERY_PATH, Guard, Route
from ringfence.guard import flask as on_flask
from sqlalchemy.orm import scoped_session, sessionmaker

from ..library.support import JWKS, grant_for
from .test_adapters import ADAPTERS, OPTIONS, READER, fastapi_client

RESOURCE = "ringfence-resource"


@pytest.mark.matrix_except("starlette_client")
@ADAPTERS
def test_every_version_comes_with_its_resource(serve, guard, engine, note, monkeypatch):
    # A rejection about positions lists its resources in the body instead.
    monkeypatch.setitem(OPTIONS, "positions", False)
    client, url, headers = serve(guard, engine), f"{note.path}?text=a", note.headers()
    sent = [headers, headers, headers | {"Idempotency-Key": "stale"}, note.headers(versioned=False)]
    responses = [client.get(note.path, headers=READER), *(client.put(url, headers=each) for each in sent)]
    assert [each.status_code for each in responses] == [200, 200, 200, 412, 428]
    assert {each.headers[RESOURCE] for each in responses} == {note.resource}


@pytest.mark.parametrize("rows", [0, 1, 2])
def test_a_create_names_only_a_single_new_resource(note, rows):
    headers = note.headers("notes/new", versioned=False)
    insert = f"INSERT INTO notes (text) SELECT 'new' FROM generate_series(1, {rows})"
    for outcome in ("created", "replayed"):
        response = note.write(headers, insert, "notes/new", creates=True)
        expected = note.sql("SELECT 'note/' || max(id) FROM notes") if rows == 1 else None
        assert (response.headers["ringfence-outcome"], response.headers.get(RESOURCE)) == (outcome, expected)


@pytest.mark.parametrize("versioned", [True, False])
def test_an_old_record_is_named_unless_it_may_be_a_create(note, versioned):
    note.write(headers := note.headers(versioned=versioned), versioned=versioned)
    note.sql("UPDATE ringfence.operations SET headers = '[]' WHERE resource = 'note/{id}'")
    assert (RESOURCE in note.write(headers, versioned=versioned).headers) == versioned


def test_only_an_approval_of_the_routes_resource_has_a_command(shared_dsn, note, make_note):
    def problem(needs_approval):
        scopes = [
            {"s": row.resource, "m": "x", "apr": ["*"] * (row is needs_approval)} for row in (note, other)
        ]
        headers = note.headers() | {"Ringfence-Grant": grant_for("", scopes=scopes)}
        route, update = Route("note/{id}", "edit", protected=True), "UPDATE notes SET text = '' WHERE id = %s"
        response = guard.execute(db, route, note.request(headers), lambda _: db.execute(update, [other.id]))
        wanted = ("error", "resource", "action", "command")
        return {name: value for name, value in json.loads(response.body).items() if name in wanted}

    other, required = make_note(), {"error": "approval_required"}
    command = {"body": None, "route": "PUT notes"}
    with Guard(shared_dsn, jwks=JWKS) as guard, psycopg.connect(shared_dsn) as db:
        assert problem(note) == required | {"resource": note.resource, "action": "edit", "command": command}
        assert problem(other) == required | {"resource": other.resource}


def test_discovery_names_the_read_of_each_write(guard, grants, engine):
    app, options = (
        flask.Flask(__name__),
        {"database": scoped_session(sessionmaker(engine)), "protected": True, "positions": False},
    )
    for path in ("/notes/<id>/text", "/notes/<id>"):
        app.get(path, endpoint=f"GET {path}")(on_flask.etag(guard, "note/{id}")(lambda id: ""))
    for path in ("/notes/<id>/text", "/notes/<id>/archive"):
        app.post(path, endpoint=path)(on_flask.guarded(guard, "note/{id}", "edit", **options)(lambda id: ""))
    app.post("/notes")(on_flask.guarded(guard, "notes/new", "create", creates=True, **options)(lambda: ""))
    on_flask.install(app)

    document = app.test_client().get(DISCOVERY_PATH).json
    assert [each["path"] for each in document["reads"]] == ["/notes/{id}/text", "/notes/{id}"]
    assert {
        each["path"]: (each["versioned"], each["creates"], each.get("read")) for each in document["routes"]
    } == {
        "/notes/{id}/text": (True, False, "/notes/{id}/text"),
        "/notes/{id}/archive": (True, False, "/notes/{id}"),
        "/notes": (False, True, None),
    }


def test_openapi_names_the_read(guard, engine):
    declared = fastapi_client(guard, engine).app.openapi()["paths"]["/notes/{id}"]["put"]["x-ringfence"]
    assert (declared["action"], declared["read"]) == ("edit", "/notes/{id}")
