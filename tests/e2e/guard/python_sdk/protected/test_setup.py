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


DJANGO_RULES = {
    "django_project": [
        "test_commit_checks.CommitChecks.test_a_stale_view_stops_at_its_commit",
        "test_commits.Commits.test_the_views_own_4xx_is_replayed",
        "test_commits.Commits.test_only_a_person_writes_through_a_get",
        "test_effects.Effects.test_a_refund_after_the_read_stops_the_payment",
        "test_habits.Habits.test_an_inner_view_keeps_its_action_and_approval",
        "test_sharing.Sharing.test_agents_write_only_to_guarded_and_listed_views",
        "test_views.WithCommits.test_a_persons_edit_makes_the_agent_read_again",
        "test_views.WithCommits.test_a_position_is_checked",
        "test_views.WithCommits.test_only_people_write_through_another_alias",
    ],
    "django_shop": [
        "test_other_databases.OtherDatabases.test_only_a_person_updates_or_deletes_there",
        "test_requests.Requests.test_a_held_route_asks_again_for_its_cascade",
        "test_router.Router.test_a_cascade_spares_an_unseen_row",
        "test_router.Router.test_a_sale_stops_a_nested_quantity_but_not_a_price",
        "test_router.Router.test_a_bulk_write_needs_a_direct_read_of_an_edited_row",
        "test_summaries.Summaries.test_a_bulk_write_waits_only_for_the_rows_that_it_changes",
    ],
}


def run_django_tests(dsn, project, *labels):
    command = [sys.executable, "-m", "django", "test", "--settings", "settings", *labels]
    subprocess.run(command, cwd=Path(__file__).parent / project, env=environment({"DSN": dsn}), check=True)


@pytest.mark.parametrize("project", DJANGO_RULES)
def test_django_rejects_stale_and_unapproved_writes(dsn, project):
    run_django_tests(dsn, project, *DJANGO_RULES[project])


@pytest.mark.matrix
@pytest.mark.parametrize("project", DJANGO_RULES)
def test_django_project(dsn, project):
    run_django_tests(dsn, project)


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
