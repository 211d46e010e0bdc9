"""`ringfence collide` on an application that numbers its rows, and that people edit with SQL."""

import json
import sys
import threading
import time

import flask
import pytest
from ringfence import Client
from ringfence.guard import ExternalEffect, Guard, migrate
from ringfence.guard.flask import etag, guarded, install
from sqlalchemy import create_engine, text
from sqlalchemy.orm import scoped_session, sessionmaker
from werkzeug.serving import make_server

from .library.support import url_of

SCHEMA = """
    CREATE TABLE notes (id serial PRIMARY KEY, title text, label text);
    SELECT ringfence.protect('notes', 'note/{id}', ARRAY['label'])"""
ROUTES = {
    "resource": "note/{id}",
    "read": {"path": "/notes/{id}"},
    "create": [{"name": "create", "method": "POST", "path": "/notes", "body": {"title": "{value}"}}],
    "server_id": {"from": "/id", "resource": "notes/new"},
    "writes": [{"name": "edit", "method": "PUT", "path": "/notes/{id}", "body": {"title": "{value}"}}],
}
RUN_SQL = "import psycopg, sys; psycopg.connect(sys.argv[1], autocommit=True).execute(sys.argv[2])"


def application(guard, engine):
    app, db = flask.Flask(__name__), scoped_session(sessionmaker(engine))
    app.teardown_appcontext(lambda _: db.remove())

    def row(sql, **values):
        return dict(db.execute(text(sql), values).mappings().first() or flask.abort(404))

    @app.post("/notes")
    @guarded(guard, "notes/new", "create", database=db, protected=True, versioned=False)
    def create():
        note = row("INSERT INTO notes (title) VALUES (:title) RETURNING *", **flask.request.json)
        return note, 201, {"Location": f"/notes/{note['id']}"}

    @app.get("/notes/<int:id>")
    @etag(guard, "note/{id}")
    def read(id):
        return row("SELECT * FROM notes WHERE id = :id", id=id)

    @app.put("/notes/<int:id>")
    @guarded(guard, "note/{id}", "edit", database=db, protected=True)
    def edit(id):
        return row("UPDATE notes SET title = :title WHERE id = :id RETURNING *", id=id, **flask.request.json)

    @app.post("/notes/<int:id>/publish")
    @guarded(guard, "note/{id}", "publish", database=db, protected=True, effect=ExternalEffect(60))
    def publish(id):
        time.sleep(0.5)  # The provider's call.
        return row("UPDATE notes SET title = :title WHERE id = :id RETURNING *", id=id, **flask.request.json)

    install(app)
    return app


@pytest.fixture
def collide(cluster, postgres, dsn, tmp_path):
    def run(*flags, **changes):
        (file := tmp_path / "routes.yaml").write_text(json.dumps(ROUTES | changes))
        target, token = f"http://127.0.0.1:{server.port}", cluster.role("orchestrator").token
        result = cluster.cli("collide", "--target", target, file, *flags, token=token, check=False)
        return result.returncode, result.stdout + result.stderr

    migrate(dsn)
    postgres.sql(dsn, SCHEMA)
    engine = create_engine(url_of(dsn))
    with Client(cluster.urls, cluster.role("target").token) as client, Guard(dsn, client) as guard:
        server = make_server("127.0.0.1", 0, application(guard, engine), threaded=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield run
        server.shutdown()
    engine.dispose()


def edit_of(dsn, column):
    return [sys.executable, "-c", RUN_SQL, dsn, f"UPDATE notes SET {column} = '{{value}}' WHERE id = {{id}}"]


def test_gate_fails_if_an_outside_edit_keeps_the_version(collide, dsn):
    code, output = collide("--gate", outside_edit=edit_of(dsn, "title"))
    assert (code, "not tested" in output) == (0, False), output

    code, output = collide("--gate", outside_edit=edit_of(dsn, "label"))
    assert (code, "1 unsafe" in output) == (1, True), output


@pytest.mark.matrix
def test_gate_takes_an_id_from_a_header_and_reports_a_missing_one(collide):
    code, output = collide("--gate", server_id={"from": "Location", "resource": "notes/new"})
    assert (code, "not tested: an edit by a writer without a grant" in output) == (0, True), output

    code, output = collide("--gate", server_id={"from": "/key", "resource": "notes/new"})
    assert (code, "check `server_id.from`" in output) == (1, True), output


@pytest.mark.matrix
def test_a_rival_that_meets_an_effect_in_progress_is_safe(collide):
    publish = {"name": "publish", "method": "POST", "path": "/notes/{id}/publish"}
    code, output = collide("--scenario=first-test", writes=[publish | {"body": {"title": "{value}"}}])
    assert (code, "1 safe" in output) == (0, True), output


@pytest.mark.long
def test_all_scenarios_work_with_ids_that_the_server_chooses(collide, dsn):
    code, output = collide(outside_edit=edit_of(dsn, "title"), follows_revocations=True)
    assert code == 0, output
