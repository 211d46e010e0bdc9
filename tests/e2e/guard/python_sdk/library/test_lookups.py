"""The guard that would check a write answers its lookup. The conformance suite tests the answers."""

from contextlib import nullcontext

import flask
import psycopg
import pytest
from fastapi import APIRouter, FastAPI, Response
from ringfence.guard import Guard, fastapi, starlette
from ringfence.guard import flask as flask_guard

from guard.sql.support import error_of

from .support import JWKS, client_of, headers_for, lookup_for

pytestmark = pytest.mark.anyio


def add_route(router, guard, db, method="POST"):
    protect = starlette.guarded(guard, "item/{id}", "put", versioned=False, database=lambda: nullcontext(db))
    router.add_route("/items/{id}", protect(lambda request, write: {}), methods=[method])
    return router


def installed():
    fastapi.install(app := FastAPI())
    return app


@pytest.mark.matrix
async def test_each_route_is_answered_by_its_own_guard(guard, db, dsn, name):
    app = installed()
    app.post("/items/plain")(lambda: {})
    with Guard(dsn, jwks=JWKS) as other, psycopg.connect(dsn) as other_db:
        client, ids = client_of(add_route(add_route(app, guard, db), other, other_db, "PUT")), {}
        for method in ("POST", "PUT"):
            headers = headers_for(name, {"Idempotency-Key": method + name})
            written = await client.request(method, f"/items/{name}", headers=headers)
            ids[method] = written.headers["ringfence-guard"]

        assert ids["POST"] != ids["PUT"]
        for method, guard_id in ids.items():
            headers = lookup_for(name, "POST" + name, "PUT" + name, method=method)
            found = await client.get(f"/items/{name}", headers=headers)
            assert (found.headers["ringfence-guard"], *found.json()["records"]) == (guard_id, method + name)
        assert (await client.get("/items/plain", headers=lookup_for(name))).status_code == 405


async def test_id_is_shared_by_the_guards_of_a_database_but_not_by_its_copy(postgres, name):
    async def id_at(dsn):
        with Guard(dsn, jwks=JWKS) as guard, psycopg.connect(dsn) as db:
            client = client_of(add_route(installed(), guard, db))
            written = await client.post(f"/items/{name}", headers=headers_for(name, {}))
            return written.headers["ringfence-guard"]

    original = postgres.create_database()
    first, second = await id_at(original), await id_at(original)
    server, _, template = original.rpartition(" dbname=")
    postgres.sql(f"{server} dbname=postgres", f"CREATE DATABASE copy_of_{template} TEMPLATE {template}")
    copy = await id_at(f"{server} dbname=copy_of_{template}")
    assert first == second and first.split(".")[1] != copy.split(".")[1]


async def test_write_has_the_guards_id_only_if_its_lookup_works(guard, db, name):
    app, hidden = installed(), add_route(FastAPI(), guard, db)
    app.include_router(add_route(APIRouter(), guard, db), prefix="/included")
    app.mount("/mounted", add_route(FastAPI(), guard, db))
    app.mount("/installed", add_route(installed(), guard, db))
    app.mount("/hidden", lambda *arguments: hidden(*arguments))

    for prefix in ("included", "mounted", "installed"):
        path = f"/{prefix}/items/{name}"
        written = await client_of(app).post(path, headers=headers_for(name, {}))
        found = await client_of(app).get(path, headers=lookup_for(name))
        assert (written.status_code, found.status_code) == (200, 200)
        assert written.headers["ringfence-guard"] == found.headers["ringfence-guard"]

    # The guard cannot see the routes of this application, so it counts as undeclared.
    written = await client_of(app).post(f"/hidden/items/{name}", headers=headers_for(name, {}))
    assert error_of(written) == (403, "forbidden")


async def test_middleware_of_a_mounted_application_runs_first(guard, db, name):
    app, inner = installed(), add_route(installed(), guard, db)
    app.mount("/inner", inner)

    @inner.middleware("http")
    async def deny(request, call_next):
        return Response(status_code=401)

    assert (await client_of(app).get("/inner/items/a", headers=lookup_for(name))).status_code == 401


async def test_response_past_its_retention_is_left_out(guard, db, name):
    client, path = client_of(add_route(installed(), guard, db)), f"/items/{name}"
    await client.post(path, headers=headers_for(name, {"Idempotency-Key": name}))
    db.execute("UPDATE ringfence.operations SET ended_unix_ms = 1 WHERE key = %s", [name])
    record = (await client.get(path, headers=lookup_for(name, name))).json()["records"][name]
    assert record == {"state": "succeeded", "status": 200, "headers": None, "body": None}


async def test_lookup_that_cannot_wait_longer_is_busy(shared_dsn, db, name):
    with Guard(f"{shared_dsn} options=-clock_timeout=100", jwks=JWKS) as guard, db.transaction():
        db.execute("LOCK ringfence.marks")
        found = await client_of(add_route(installed(), guard, db)).get("/items/a", headers=lookup_for(name))
    assert error_of(found) == (503, "busy")


async def test_fence_is_flushed_under_asynchronous_commits(dsn, name):
    with (
        Guard(f"{dsn} options=-csynchronous_commit=off", jwks=JWKS) as guard,
        psycopg.connect(dsn, autocommit=True) as db,
    ):
        headers = lookup_for(name)
        guard.observe(headers["Ringfence-Grant"])
        [(position,)] = db.execute("SELECT pg_current_wal_insert_lsn()")
        found = await client_of(add_route(installed(), guard, db)).get("/items/a", headers=headers)
        assert found.json()["fenced"]
        assert db.execute("SELECT pg_current_wal_flush_lsn() > %s", [position]).fetchone() == (True,)


def test_flask_runs_its_hooks_first_and_skips_an_unguarded_rule(shared_dsn, cleanup, db, name):
    app, guard = flask.Flask(__name__), Guard(shared_dsn, jwks=JWKS, unguarded=["POST /items/plain"])
    protect = flask_guard.guarded(guard, "item/{id}", "put", database=lambda: nullcontext(db))
    app.post("/items/<id>", endpoint="guarded")(protect(lambda write, id: {}))
    app.post("/items/plain", endpoint="plain")(lambda: {})
    flask_guard.install(app)
    cleanup.callback(guard.close)
    app.before_request(lambda: ("", 401) if flask.request.path == "/items/private" else None)

    for id, status in (("a", 200), ("plain", 405), ("private", 401), ("a/b", 404)):
        assert app.test_client().get(f"/items/{id}", headers=lookup_for(name)).status_code == status
