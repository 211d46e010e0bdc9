"""The owner's migration, test grants, and a start without the cluster."""

import asyncio
import subprocess
import sys
import time
from pathlib import Path

import psycopg
import pytest
from alembic.migration import MigrationContext
from alembic.operations import Operations
from ringfence import Client, ConfigurationError
from ringfence.guard import Guard, Rejection, Route, migrate
from ringfence.testing import local_grants
from sqlalchemy import NullPool, create_engine
from sqlalchemy.ext.asyncio import create_async_engine

from harness import wait_until
from harness.process import environment

from ..library.support import JWKS, grant_for, url_of
from .support import SCHEMA, agent_of, result


@pytest.mark.matrix_except("psycopg")
@pytest.mark.parametrize("driver", ["asyncpg", "psycopg", pytest.param("psycopg2", marks=pytest.mark.matrix)])
def test_the_schema_is_installed_in_alembics_transaction(dsn, postgres, driver):
    def upgrade(connection):
        op = Operations(MigrationContext.configure(connection))
        for end, expected in ((connection.rollback, ""), (connection.commit, "ringfence")):
            connection.begin()
            migrate(op.get_bind())
            for statement in SCHEMA.split(";"):
                op.execute(statement)
            end()
            assert postgres.sql(dsn, "SELECT to_regnamespace('ringfence')") == expected

    async def upgrade_async():
        async with create_async_engine(url_of(dsn, driver), poolclass=NullPool).connect() as connection:
            await connection.run_sync(upgrade)

    if driver == "asyncpg":
        asyncio.run(upgrade_async())
    else:
        with create_engine(url_of(dsn, driver), poolclass=NullPool).connect() as connection:
            upgrade(connection)
    with Guard(dsn, jwks=JWKS, migrate=False):
        pass


def test_a_migration_on_another_database_fails_clearly():
    with create_engine("sqlite://").connect() as db, pytest.raises(ConfigurationError, match="PostgreSQL"):
        migrate(db)


@pytest.mark.parametrize("project", ["django_project", "django_shop"])
def test_django_project(dsn, project):
    command = [sys.executable, "-m", "django", "test", "--settings", "settings"]
    subprocess.run(command, cwd=Path(__file__).parent / project, env=environment({"DSN": dsn}), check=True)


def test_only_the_guard_under_test_accepts_test_grants(dsn):
    def rejects(guard, grant):
        with pytest.raises(Rejection, match="invalid grant"):
            guard.observe(grant)

    with Guard(dsn, jwks=JWKS) as tested, Guard(dsn, jwks=JWKS) as production:
        with local_grants(tested) as grants:
            tested.observe(grant := grants.issue("note/1"))
            rejects(production, grant)
            rejects(tested, grant_for("a"))
        rejects(tested, grant)
        tested.observe(grant_for("a"))


def test_test_grants_have_fences_and_actions(note, grants):
    older, newer = note.headers(), note.headers()
    assert result(note.write(newer)) == (200, "created")
    assert result(note.write(older)) == (409, "stale_fence")
    limited = {"Ringfence-Grant": grants.issue(note.resource, actions=["delete"])}
    assert result(note.write(note.headers() | limited)) == (403, "action_not_permitted")


@pytest.mark.matrix
def test_only_agents_wait_for_the_cluster(make_cluster, shared_dsn, note):
    def write(headers):
        route = Route("note/{id}", "edit", protected=True)
        return result(guard.execute(db, route, note.request(headers), lambda _: {}))

    cluster = make_cluster(1)
    urls, token = cluster.urls, cluster.role("target").token
    headers = note.headers() | {"Ringfence-Grant": cluster.run().acquire(note.resource)["grant"]}
    cluster.nodes[0].stop()
    with (
        Client(urls, token) as client,
        Guard(shared_dsn, client, agent=agent_of) as guard,
        psycopg.connect(shared_dsn) as db,
    ):
        began = time.monotonic()
        assert {write(headers) for _ in range(10)} == {(503, "busy")}
        assert time.monotonic() - began < 8
        assert write({"Authorization": "bot"}) == (428, "precondition_required")

        cluster.start()
        wait_until("the guard follows the cluster without a request", lambda: guard.stream_age is not None)
        wait_until("the write passes", lambda: write(headers) == (200, "created"))


def test_a_driver_without_a_needed_name_fails_the_startup_check(guard, engine, monkeypatch):
    with engine.connect() as db:
        guard.check(db)
        monkeypatch.delattr(db.connection.driver_connection, "_num_transactions")
        monkeypatch.setattr(psycopg.Connection, "rollback", lambda self: self.pgconn.exec_(b"ROLLBACK"))
        with pytest.raises(ConfigurationError, match=r"psycopg lacks `Connection\._num_transactions`"):
            guard.check(db)
