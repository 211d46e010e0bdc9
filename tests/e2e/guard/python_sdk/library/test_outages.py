"""Silent connections, exhausted pools, poolers and rejected tokens."""

import json
import os
import signal
from contextlib import closing
from typing import Annotated, Any
from unittest.mock import Mock

import fastapi
import flask
import psycopg
import pytest
import ringfence
from ringfence.guard import Guard, Write
from ringfence.guard import fastapi as fastapi_guard
from ringfence.guard import flask as flask_guard
from ringfence.guard._cluster.link import Link
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from guard.sql.proxies import pgbouncer
from guard.sql.support import CREATE, error_of
from harness import reserve_port, wait_until

from ..support import revoke
from .support import JWKS, ROUTE, client_of, create, grant_for, headers_for, outcome, put, request_for, url_of


@pytest.fixture
def unreachable():
    return f"postgresql://postgres@127.0.0.1:{reserve_port()}/none"


def test_silent_connection_is_replaced(shared_dsn, cleanup):
    with closing(Link(shared_dsn)) as link:
        [(pid,)] = link.rows("SELECT pg_backend_pid()")
        os.kill(pid, signal.SIGSTOP)
        cleanup.callback(os.kill, pid, signal.SIGCONT)
        with pytest.raises(psycopg.OperationalError, match="did not respond"):
            link.rows("SELECT 1", deadline_s=0.1)
        assert link.rows("SELECT pg_backend_pid()") != [(pid,)]


@pytest.mark.matrix
def test_first_write_to_a_database_does_not_block_other_resources(dsn):
    def write_another(write):
        assert put(guard, dsn, "b", grant_for("b")) == "created"
        return create(write)

    with Guard(dsn, jwks=JWKS) as guard, psycopg.connect(dsn) as db:
        assert outcome(guard.execute(db, ROUTE, request_for("a"), write_another)) == "created"


def test_revocation_applies_before_it_is_stored(cluster, target, postgres, dsn, run, name, caplog):
    lease, other = run.acquire(f"item/{name}"), run.acquire(f"item/{name}b")
    first = request_for(name, CREATE | {"Ringfence-Grant": lease["grant"]})
    with Guard(dsn, target) as guard, Guard(dsn, jwks=target.jwks()) as offline, psycopg.connect(dsn) as db:
        assert outcome(guard.execute(db, ROUTE, first, create)) == "created"
        postgres.sql(dsn, "ALTER FUNCTION ringfence.store_events RENAME TO broken")
        revoke(cluster, lease)
        wait_until("the revocation arrives", lambda: put(guard, dsn, name, lease["grant"]) == "stale_fence")
        wait_until("the failure is logged", lambda: "failed to store the fences stream" in caplog.text)
        assert outcome(guard.execute(db, ROUTE, first, create)) == "replayed"
        assert put(guard, dsn, f"{name}b", other["grant"]) == "created"
        assert put(offline, dsn, name, lease["grant"]) != "stale_fence"
        postgres.sql(dsn, "ALTER FUNCTION ringfence.broken RENAME TO store_events")
        wait_until("it is stored", lambda: put(offline, dsn, name, lease["grant"]) == "stale_fence")


def test_rejected_token_is_read_again_from_its_profile(cluster, shared_dsn, tmp_path, caplog):
    (tmp_path / "profile.json").write_text(json.dumps({"format": 1, "urls": cluster.urls}))
    (tmp_path / "target.token").write_text("outdated")
    with ringfence.Client(directory=tmp_path, role="target") as client:
        (tmp_path / "target.token").write_text(cluster.role("target").token)
        with pytest.raises(ringfence.ConfigurationError, match="has replaced"):
            Guard(shared_dsn, client, jwks=JWKS).start()
        with Guard(shared_dsn, client) as guard:
            assert guard.stream_age is not None
    with ringfence.Client(token="explicit", directory=tmp_path, role="target") as client:
        with pytest.raises(ringfence.Error):
            Guard(shared_dsn, client).start()
        assert "restart the service with a new" in caplog.text


def test_exhausted_pool_and_read_only_database_are_busy(guard, shared_dsn, name, cleanup):
    engine = create_engine(url_of(shared_dsn), pool_size=1, max_overflow=0, pool_timeout=0.01)
    cleanup.callback(engine.dispose)
    with engine.connect(), Session(engine) as session:
        assert outcome(guard.execute(session, ROUTE, request_for(name), create)) == "busy"
    with psycopg.connect(shared_dsn, options="-c default_transaction_read_only=on") as db:
        assert outcome(guard.execute(db, ROUTE, request_for(name), create)) == "busy"


@pytest.mark.anyio
async def test_refused_asyncpg_connection_is_busy(guard, unreachable, name):
    async with AsyncSession(create_async_engine(unreachable.replace(":", "+asyncpg:", 1))) as session:
        assert outcome(await guard.execute_async(session, ROUTE, request_for(name), Mock())) == "busy"


@pytest.mark.anyio
async def test_dependency_that_cannot_connect_is_busy_only_on_a_guarded_route(guard, unreachable, name):
    app, connection = fastapi.FastAPI(), fastapi.Depends(lambda: psycopg.connect(unreachable))
    fastapi_guard.install(app)
    app.get("/", dependencies=[connection])(lambda: None)

    @app.put("/{id}")
    @fastapi_guard.guarded(guard, "item/{id}", "put")
    def edit(id: str, write: Write, db: Annotated[Any, connection]) -> None: ...

    async with client_of(app) as client:
        assert error_of(await client.put(f"/{name}", headers=headers_for(name))) == (503, "busy")
        with pytest.raises(psycopg.OperationalError):
            await client.get("/")


def test_flask_view_that_cannot_connect_is_busy(guard, unreachable, name):
    app = flask.Flask(__name__)

    @app.put("/<id>")
    @flask_guard.guarded(guard, "item/{id}", "put", database=lambda: psycopg.connect(unreachable))
    def edit(write: Write, id: str) -> None: ...

    flask_guard.install(app)
    assert app.test_client().put(f"/{name}", headers=headers_for(name)).status_code == 503


@pytest.mark.matrix
@pytest.mark.parametrize("has_orm", [False, True])
@pytest.mark.parametrize("is_pooled", [False, True])
def test_statements_are_prepared_only_without_a_pooler(shared_dsn, name, cleanup, has_orm, is_pooled):
    dsn = cleanup.enter_context(pgbouncer(shared_dsn)) if is_pooled else shared_dsn
    guard = cleanup.enter_context(Guard(dsn, jwks=JWKS))

    def write_on(driver):
        db = Session(create_engine("postgresql+psycopg://", creator=lambda: driver)) if has_orm else driver
        for _ in range(8):
            assert outcome(guard.execute(db, ROUTE, request_for(name), create)) == "created"

    for _ in range(2):
        with psycopg.connect(dsn) as driver:
            write_on(driver)
            assert (driver.prepare_threshold is None) == is_pooled
