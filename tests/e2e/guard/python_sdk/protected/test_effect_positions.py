"""With default settings, no effect begins on a read that a person's change has outdated."""

from typing import Annotated

import fastapi
import flask
import httpx
import psycopg
import pytest
from ringfence.guard import ExternalEffect, Write
from ringfence.guard import fastapi as on_fastapi
from ringfence.guard import flask as on_flask
from starlette.testclient import TestClient

from guard.sql.support import error_of

from .support import result

POSITION = "ringfence-read-position"
EFFECT = ExternalEffect(600)
ROUTES = {"protected": {"protected": True}, "unprotected": {"versioned": False}}


@pytest.fixture(autouse=True)
def without_positions_afterwards(guard):
    yield
    guard._services.uses_positions = False


def fastapi_app(guard, dsn, options, pay):
    def connect():
        with psycopg.connect(dsn) as db:
            yield db

    Db = Annotated[psycopg.Connection, fastapi.Depends(connect)]

    def protected(id: int, db: Db):
        return pay()

    def unprotected(id: int, db: Db, write: Write):
        return pay(write)

    app, handler = fastapi.FastAPI(), protected if "protected" in options else unprotected
    app.get("/notes")(lambda: {})
    app.post("/notes/{id}")(on_fastapi.guarded(guard, "note/{id}", "pay", effect=EFFECT, **options)(handler))
    if handler is unprotected:
        app.put("/notes/{id}")(on_fastapi.guarded(guard, "note/{id}", "edit", protected=True)(protected))
    on_fastapi.install(app)
    return TestClient(app)


def flask_app(guard, dsn, options, pay):
    def connect():
        if "db" not in flask.g:
            flask.g.db = psycopg.connect(dsn)
        return flask.g.db

    def add(method, action, **options):
        guarded = on_flask.guarded(guard, "note/{id}", action, database=connect, **options)
        app.add_url_rule("/notes/<id>", action, guarded(lambda *write, id: pay(*write)), methods=[method])

    app = flask.Flask(__name__)
    app.get("/notes")(lambda: {})
    add("POST", "pay", effect=EFFECT, **options)
    if "protected" not in options:
        add("PUT", "edit", protected=True)
    on_flask.install(app)
    return httpx.Client(transport=httpx.WSGITransport(app), base_url="http://notes.test")


@pytest.mark.matrix_except("fastapi_app-protected", "flask_app-unprotected")
@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("build", [fastapi_app, flask_app])
def test_a_refund_after_the_read_stops_the_payment(guard, shared_dsn, note, build, route):
    def pay(write=None):
        payments.append(write and write.claim())
        return {}

    def read():
        return {POSITION: http.get("/notes", headers={"Ringfence-Read": "true"}).headers[POSITION]}

    def refund(headers):
        return http.post(note.path, headers=note.headers(versioned=False) | headers)

    payments = []
    http = build(guard, shared_dsn, ROUTES[route], pay)
    old = read()
    note.sql("INSERT INTO comments (note_id, text) VALUES ({id}, 'refunded')")
    assert error_of(refund(old)) == (412, "stale_version")
    assert error_of(refund({})) == (428, "precondition_required")
    assert not payments
    assert (refund(read()).status_code, len(payments)) == (200, 1)


def test_a_fresh_etag_does_not_excuse_an_old_read(guard, note):
    old = note.sql("SELECT ringfence.read_position()")
    note.sql("UPDATE notes SET text = 'refunded' WHERE id = {id}")
    response = note.write(note.headers() | {POSITION: old}, "SELECT", protected=True, effect=EFFECT)
    assert result(response) == (412, "stale_version")


def test_the_claim_does_not_wait_for_the_lock_of_its_own_request(note):
    headers = note.headers()
    note._db.execute("SELECT FROM notes WHERE id = %s FOR UPDATE", [note.id])
    assert result(note.write(headers, "SELECT", protected=True, effect=EFFECT)) == (200, "created")


def test_a_route_can_declare_that_its_effect_depends_on_no_read(note):
    options = {"protected": False, "versioned": False, "positions": False, "effect": EFFECT}
    response = note.write(note.headers(versioned=False), lambda write: write.claim() and {}, **options)
    assert result(response) == (200, "created")
