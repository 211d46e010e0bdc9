"""The programs in docs/guides/guard-typescript.md."""

import pytest

from harness import wait_until
from harness.api import HTTP

from . import runs

CREATE = {"If-None-Match": "*"}


@runs("migration.ts", "setup.ts", "handlers.ts", "app.ts")
def test_existing_handlers_on_a_protected_table(guide):
    agent = {"Authorization": "Bearer bot-token"}
    guide.run("migration.ts", output="")
    guide.serve("app.ts")
    probe = agent | {"Ringfence-Grant": "invalid"}
    wait_until(
        "the guard is ready", lambda: HTTP.post(f"{guide.url()}/notes", headers=probe).status_code == 401
    )

    etag = guide.write("POST", "/notes", "notes/new", agent, json={"text": "milk"}).headers["etag"]
    guide.write("PUT", "/notes/1", "note/1", agent | {"If-Match": etag}, json={"text": "tea"})
    assert guide.sql("SELECT text FROM notes") == "tea"
    assert HTTP.delete(f"{guide.url()}/notes/1", headers=probe).status_code == 403


@runs("migration.ts", "setup.ts", "layered-app.ts")
def test_a_proxy_gives_a_service_layer_the_transaction(guide):
    agent = {"Authorization": "Bearer bot-token"}
    guide.run("migration.ts", output="")
    guide.sql("INSERT INTO notes (text) VALUES ('milk')")
    guide.serve("layered-app.ts")
    url, probe = f"{guide.url()}/notes/1", agent | {"Ringfence-Grant": "invalid"}
    wait_until("the guard is ready", lambda: HTTP.put(url, headers=probe).status_code == 401)

    HTTP.put(url, headers={"Authorization": "Bearer ann-token"}, json={"text": "tea"}).raise_for_status()
    version = guide.sql("SELECT ringfence.version('note/1')")
    # A write past the transaction would have an unknown outcome.
    guide.write("PUT", "/notes/1", "note/1", agent | {"If-Match": f'"{version}"'}, json={"text": "coffee"})
    assert guide.sql("SELECT text FROM notes") == "coffee"


@runs("migration.ts", "setup.ts", "handlers.ts", "app.ts", "app-test.ts")
def test_local_grants_need_no_cluster(guide):
    del guide.env["RINGFENCE_DIR"]
    guide.env["RINGFENCE_URL"] = guide.url(8081)
    guide.run("migration.ts", output="")
    guide.run("app-test.ts", command="node --test --test-reporter=dot app-test.js", output=".\n")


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


@pytest.mark.matrix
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


@pytest.mark.matrix
@runs("db.ts", "notes.ts", "express-app.ts", "notes-test.ts")
def test_recipe_for_testing_a_route(guide):
    guide.run("notes-test.ts", command="node --test --test-reporter=dot notes-test.js", output=".\n")
