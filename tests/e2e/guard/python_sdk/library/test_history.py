"""Reseeding, failovers, the records of other clusters, and Alembic."""

import psycopg
import pytest
import ringfence
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from ringfence.guard import ExternalEffect, Guard, Response, Route, migrate
from sqlalchemy import MetaData, NullPool, create_engine

from guard.sql.support import CREATE, PREVIEW, claims_of
from harness import wait_until

from .support import JWKS, ROUTE, create, grant_for, outcome, put, request_for, url_of

PAY = Route("item/{id}", "pay", versioned=False, effect=ExternalEffect(60))


@pytest.mark.matrix
def test_reseed_reports_its_work_and_versions_skip_ahead(dsn, caplog):
    def count_alone(write):
        write.check_version(None)
        write.version = 1

    with Guard(dsn, jwks=JWKS) as guard, psycopg.connect(dsn) as db:
        for name in "ab":
            guard.execute(db, ROUTE, request_for(name), count_alone)
        assert guard.reseed(grant_for("ops"), ["item/a"]).uncovered == 1
        assert guard.reseed(grant_for("ops"), ["items/**"]).scopes == ["**"]
        assert "1 of 2 resources unprotected" in caplog.text and "all scopes were reseeded" in caplog.text
        caplog.clear()
        floor = guard.reseed(grant_for("ops")).version_floor
        assert guard.execute(db, ROUTE, request_for("c"), create).headers["etag"] == f'"{floor + 1}"'
        assert not caplog.text
        for name in "de":
            guard.execute(db, ROUTE, request_for(name), count_alone)
        assert caplog.text.count("write.next_version") == 1


def test_reseed_without_records_fails_until_that_is_accepted_and_then_warns(postgres, dsn, caplog):
    postgres.sql(dsn, "CREATE TABLE items AS SELECT 1 AS id; ALTER TABLE items ADD PRIMARY KEY (id)")
    with Guard(dsn, jwks=JWKS) as guard:
        with pytest.raises(ringfence.ConfigurationError, match=r"table items .*accept_partial_restore"):
            guard.reseed(grant_for("ops"))
        postgres.sql(dsn, "SELECT ringfence.accept_partial_restore()")
        guard.reseed(grant_for("ops"))
    assert "no record of a guarded write" in caplog.text


@pytest.mark.matrix_except("write")
@pytest.mark.parametrize("kind", ["write", "preview", "uncommitted"])
def test_failover_is_recorded_although_the_write_rolls_back(postgres, dsn, name, kind):
    with Guard(dsn, jwks=JWKS) as guard, psycopg.connect(dsn) as db:
        request = request_for(name, PREVIEW if kind == "preview" else CREATE)
        guard.observe(request.headers["ringfence-grant"])
        postgres.sql(dsn, "UPDATE ringfence.history SET timeline = 'earlier'")
        db.execute("SELECT")
        assert b"has failed over" in guard.execute(db, ROUTE, request, create, commit=kind == "write").body
        db.rollback()
    assert postgres.sql(dsn, "SELECT failover_unix_ms FROM ringfence.history")


def test_unknown_effect_outlives_its_cluster(target, postgres, dsn, run, name, caplog, cleanup):
    def pay(write):
        stable_keys.append(write.claim().stable_key)
        return {}, 502

    def retry(body=b""):
        headers = {"Ringfence-Grant": grant, "Idempotency-Key": "k"}
        return guard.execute(db, PAY, request_for(name, headers, body), pay)

    stable_keys: list[str] = []
    db, grant = cleanup.enter_context(psycopg.connect(dsn)), grant_for(name)
    with Guard(dsn, jwks=JWKS) as guard:
        retry()
    grant = run.acquire(f"item/{name}")["grant"]
    db.execute("UPDATE ringfence.operations SET principal = %s", [claims_of(grant)["principal"]])
    db.commit()
    with Guard(dsn, jwks=JWKS) as guard:
        [effect] = guard.unknown()
    with Guard(dsn, target) as guard:
        assert f'guard.adopt("{JWKS["cluster"]}")' in caplog.text
        assert b"another cluster" in retry().body
        assert guard.unknown() == []
        with pytest.raises(ringfence.InvalidRequest, match="mistyped"):
            guard.adopt("mistyped")
        guard.adopt(JWKS["cluster"])
        assert guard.unknown() == [effect]
        assert put(guard, dsn, name, grant) == "outcome_unknown"
        guard.resolve(effect, Response.json({}), evidence="the provider's statement")
        assert [outcome(retry()), outcome(retry(b"1"))] == ["replayed", "fingerprint_conflict"]
        wait_until("the receipts are delivered", lambda: not postgres.sql(dsn, "TABLE ringfence.outbox"))
        assert len(stable_keys) == 1
        guard.discard(JWKS["cluster"])
        retry()
        assert len(stable_keys) == 2


@pytest.mark.matrix
def test_alembic_ignores_only_the_schema_of_the_guard(postgres, dsn):
    migrate(dsn)
    postgres.sql(dsn, "CREATE SCHEMA shop; CREATE TABLE shop.unused (id int)")
    with create_engine(url_of(dsn), poolclass=NullPool).connect() as db:
        changes = compare_metadata(MigrationContext.configure(db, opts={"include_schemas": True}), MetaData())
    assert [(change, table.name) for change, table in changes] == [("remove_table", "unused")]


@pytest.mark.parametrize("scopes", [[], "item/**", ["item/*"]])
def test_reseed_rejects_invalid_scopes(guard, name, scopes):
    with pytest.raises(ringfence.InvalidRequest, match="scopes"):
        guard.reseed(grant_for(name), scopes)
