"""The Python and TypeScript services of docs/guides/guard-versions.md."""

import json

import pytest

from harness.api import HTTP

from . import runs
from .tools import Tools, versioned_note

pytestmark = pytest.mark.matrix

CREATE = {"If-None-Match": "*"}
TABLE = "CREATE TABLE notes (id text PRIMARY KEY, version bigint NOT NULL, text text NOT NULL)"


def edit_twice(guide, id):
    for precondition, text in (({"If-None-Match": "*"}, "milk"), ({"If-Match": '"1"'}, "tea")):
        response = guide.write("PUT", f"/v1/notes/{id}", f"note/{id}", precondition, json={"text": text})
        assert response.json() == {"text": text}
    assert guide.sql("SELECT id, version, text FROM notes") == f"{id}|2|tea"


@runs("models.py", "fastapi_app.py")
def test_fastapi(guide):
    guide.serve("fastapi_app.py", "uvicorn fastapi_app:app --port 8080")
    assert guide.get("/v1/notes/a").json()["error"] == "not_found"
    edit_twice(guide, "a")
    assert guide.get("/v1/notes/a").headers["etag"] == '"2"'
    Tools.of(guide).assert_safe(versioned_note("/v1/notes/{id}"), gate=True)


@runs("models.py", "fastapi_app.py", "form_app.py")
def test_form(guide):
    guide.serve("form_app.py", "uvicorn form_app:app --port 8080")
    path, language, form = "/v1/notes/f/form", {"Content-Language": "de"}, {"text": "Hallo"}
    guide.write("POST", path, "note/f", language | {"If-None-Match": "*"}, data=form)
    grant = guide.cluster.run().acquire("note/f")["grant"]
    headers = {
        "Ringfence-Grant": grant,
        "Idempotency-Key": "a",
        "If-Match": '"1"',
        "Ringfence-Preview": "true",
    }
    preview = HTTP.post(guide.url() + path, headers=headers | language, data=form)
    assert f"`{json.dumps(preview.json()['command'], sort_keys=True)}`" in guide.programs["form_app.py"].code
    assert guide.sql("TABLE notes") == "f|1|[de] Hallo"


@runs("models.py", "flask_app.py")
def test_flask(guide):
    guide.serve("flask_app.py", "flask --app flask_app run --port 8080")
    edit_twice(guide, "d")


@runs("starlette_app.py")
def test_starlette(guide):
    guide.sql(TABLE)
    guide.serve("starlette_app.py", "uvicorn starlette_app:app --port 8080")
    edit_twice(guide, "e")


@runs("wsgi_app.py")
def test_another_framework(guide):
    guide.serve("wsgi_app.py")
    assert guide.write("POST", "/likes/g", "note/g").json() == {"liked": True}


@runs("models.py", "fastapi_app.py", "test_notes.py")
def test_pytest_recipe(guide):
    guide.pytest("test_notes.py")


def create_and_update(guide):
    guide.write("PUT", "/notes/a", "note/a", CREATE, json={"text": "milk"})
    updated = guide.write("PUT", "/notes/a", "note/a", {"If-Match": '"1"'}, json={"text": "tea"})
    assert (updated.headers["etag"], updated.json()) == ('"2"', {"text": "tea"})
    assert guide.sql("SELECT text FROM notes").strip() == "tea"
    [route, *_] = guide.get("/.well-known/ringfence-guard").json()["routes"]
    assert route["path"] == "/notes/{id}"


@runs("db.ts", "notes.ts", "express-app.ts")
def test_express(guide):
    guide.serve("express-app.ts")
    create_and_update(guide)
    guide.write("POST", "/notes/a/form", "note/a", {"If-Match": '"2"'}, data={"text": "más"})
    read = guide.get("/notes/a")
    assert read.headers["ringfence-resource"] == "note/a"
    assert (read.headers["etag"], read.json()) == ('"3"', {"text": "más"})
    Tools.of(guide).assert_safe(versioned_note("/notes/{id}"), gate=True)


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=runs("db.ts", "notes.ts", name))
        for name in ("fastify-app.ts", "hono-app.ts", "http-app.ts", "drizzle-app.ts")
    ],
)
def test_other_stacks(guide, name):
    guide.serve(name)
    create_and_update(guide)


@runs("db.ts", "notes.ts", "express-app.ts", "notes-test.ts")
def test_recipe_for_testing_a_route(guide):
    guide.run("notes-test.ts", command="node --test --test-reporter=dot notes-test.js", output=".\n")


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=runs("db.ts", "notes.ts", name))
        for name in ("express-app.ts", "fastify-app.ts", "hono-app.ts")
    ],
)
def test_collide_finds_a_typescript_service_safe(guide, name):
    guide.serve(name)
    tools = Tools.of(guide)
    tools.assert_safe(versioned_note("/notes/{id}"))
    assert "the action `delete`" in tools.check_policy("{scope: note/*, actions: [edit, delete]}", status=1)
    guide.unchecked.clear()


@runs("models.py", "fastapi_app.py")
def test_collide_finds_the_fastapi_service_safe(guide):
    guide.serve("fastapi_app.py", "uvicorn fastapi_app:app --port 8080")
    Tools.of(guide).assert_safe(versioned_note("/v1/notes/{id}"))
    guide.unchecked.clear()
