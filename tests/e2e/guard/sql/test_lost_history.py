"""The SQL functions protect a database after a restore or a failover."""

import subprocess
import time
from contextlib import closing
from dataclasses import replace

import psycopg
import pytest

from harness import Postgres

from .grants import Grant, announce, by_api, by_judge, observe, repeated
from .support import judge, migrations, value

NOTE = Grant("cluster", 5, {"note/a": "x"})
ORDER = Grant("cluster", 6, {"order/**": "o"})
RESEEDER = Grant("cluster", 20, {"ops/restore": "x"})
STEP = 2**20


def reseed(database, *scopes):
    argument = f", ARRAY{list(scopes)}" if scopes else ""
    return value(database, f"SELECT ringfence.reseed(%s{argument})", RESEEDER.claims)


def next_version(database, current="NULL"):
    return value(database, f"SELECT ringfence.next_version({current})")


def verdict_of(database, grant):
    with database.transaction(force_rollback=True):
        return value(database, "SELECT ringfence.judge(%s)", grant.attempt())


def fail_over(database):
    database.execute("UPDATE ringfence.history SET timeline = 'earlier'")


def renewed(grant):
    return replace(grant, issued_unix_s=int(time.time()) + 600)


def test_reseed_rejects_every_earlier_grant_of_its_cluster(database):
    foreign = replace(NOTE, cluster="other")
    for grant in (NOTE, ORDER, foreign):
        repeated(database, grant)
    report = reseed(database)
    assert report.pop("version_floor") + 1 == next_version(database)
    assert report == {"fence": 20, "previous_fence": 6, "scopes": ["**"], "resources": 2, "uncovered": 0}
    for grant in (NOTE, ORDER, Grant("cluster", 19, {"unseen": "x"})) * 2:
        assert not by_api(database, grant)
        assert judge(database, grant.attempt()) == "stale_fence"
    for grant in (RESEEDER, replace(NOTE, fence=21), foreign):
        repeated(database, grant)


@pytest.mark.matrix
def test_reseed_reports_uncovered_resources_and_widens_scopes_that_cover_none(database):
    for grant in (NOTE, ORDER):
        repeated(database, grant)
    for scope, used, uncovered in [("note/**", "note/**", 1), ("note", "**", 0), ("notes/**", "**", 0)]:
        with database.transaction(force_rollback=True):
            report = reseed(database, scope)
            assert (report["scopes"], report["uncovered"]) == ([used], uncovered)
            for write in (by_judge, by_api):
                assert (write(database, NOTE), write(database, ORDER)) == (False, uncovered > 0)


def test_versions_continue_above_those_that_may_be_lost(database):
    assert (next_version(database), next_version(database, 7)) == (1, 8)
    assert "version_floor" not in verdict_of(database, NOTE)
    # The second version is a timestamp, which must not push the counters of other tables out of 32 bits.
    for made in (100 * STEP, 1_800_000_000_000):
        attempt = NOTE.attempt()
        with database.transaction():
            judge(database, attempt)
            value(database, f"SELECT ringfence.finish(%s, 200, made => {made})", attempt)
    floor = reseed(database)["version_floor"]
    assert 101 * STEP <= floor < 105 * STEP
    assert [next_version(database, each) - floor for each in ("NULL", 7, floor + 1)] == [1, 1, 2]
    assert verdict_of(database, RESEEDER)["version_floor"] == floor


@pytest.mark.matrix
def test_four_hundred_reseeds_fit_32_bits_and_their_steps_vary(database):
    floors = [reseed(database)["version_floor"] for _ in range(400)]
    steps = {after - before for before, after in zip([0, *floors], floors, strict=False)}
    assert STEP <= min(steps) < max(steps) < 5 * STEP and floors[-1] < 2**31


@pytest.mark.matrix
def test_rejection_after_a_failover_has_the_time_until_a_renewed_grant_passes(database):
    fail_over(database)
    verdict = value(database, "SELECT ringfence.judge(%s)", NOTE.attempt())
    assert 0 < verdict["retry_after_ms"] <= 6000
    assert by_judge(
        database, replace(NOTE, issued_unix_s=int(time.time() + verdict["retry_after_ms"] / 1000 + 0.002))
    )


def test_failover_requires_a_renewed_grant_and_keeps_replays(database):
    for grant in (NOTE, ORDER):
        repeated(database, grant)
    assert by_judge(database, NOTE, key="before") and next_version(database) == 1
    fail_over(database)
    for grant in (NOTE, ORDER):
        with database.transaction(force_rollback=True):
            assert not by_api(database, grant)
    assert verdict_of(database, NOTE)["failover"]
    within_margin = replace(NOTE, issued_unix_s=int(time.time()) + 4)
    for grant in (NOTE, ORDER, within_margin):
        assert judge(database, grant.attempt()) == "grant_expired"
        assert not by_api(database, grant)
    assert judge(database, NOTE.attempt(key="before")) == "done"
    version = next_version(database)
    repeated(database, renewed(NOTE))
    assert not by_judge(database, ORDER)
    assert STEP < version == next_version(database)


@pytest.mark.matrix
@pytest.mark.parametrize("call", [observe, announce])
def test_failover_is_recorded_without_a_write(database, call):
    fail_over(database)
    call(database, NOTE)
    assert next_version(database) > STEP


def test_restart_requires_a_renewed_grant_and_keeps_the_version_floor():
    """The server may have started from a disk snapshot, which lacks the marks of later leases."""
    with closing(Postgres()) as server:
        dsn = server.create_database()
        with psycopg.connect(dsn, autocommit=True) as database:
            database.execute(migrations())
            repeated(database, NOTE)
        server.restart()

        with psycopg.connect(dsn, autocommit=True) as database:
            assert not by_api(database, NOTE) and not by_judge(database, NOTE)
            repeated(database, renewed(NOTE))
            assert next_version(database) == 1


def test_restored_dump_is_noticed(postgres, dsn, database):
    repeated(database, NOTE)
    dump = subprocess.check_output([postgres.bin_dir / "pg_dump", dsn], text=True)
    postgres.sql(dsn, f"DROP SCHEMA ringfence CASCADE;\n{dump}")
    assert not by_judge(database, NOTE) and next_version(database) > STEP
    assert by_judge(database, renewed(NOTE))


@pytest.mark.matrix
def test_upgrade_keeps_marks_and_needs_no_new_privileges_or_replica_identity(dsn, name):
    role = f"service_{name}"
    with psycopg.connect(dsn, autocommit=True) as database:
        database.execute(migrations("000*"))
        database.execute(f"""CREATE PUBLICATION everything FOR ALL TABLES; CREATE ROLE {role};
            GRANT USAGE ON SCHEMA ringfence TO {role};
            GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA ringfence TO {role}""")
        assert by_judge(database, replace(NOTE, cluster="earlier"), key="paid")
        repeated(database, NOTE)
        database.execute(migrations("00[12]*") + f"SET ROLE {role}")
        assert by_api(database, NOTE) and not by_judge(database, replace(NOTE, fence=4))
        assert judge(database, NOTE.attempt(key="paid")) == "outcome_unknown"
        database.execute("SELECT ringfence.decide_cluster('cluster', 'default', 'earlier', 'adopt')")
        fail_over(database)
        reseed(database)
        repeated(database, renewed(RESEEDER))


@pytest.mark.matrix
def test_no_plan_needs_a_disabled_scan(database):
    """Such a plan has an enormous cost, for which PostgreSQL would run its JIT compiler on every write."""
    plans = []
    database.add_notice_handler(lambda notice: plans.append(notice.message_primary))
    database.execute("""LOAD 'auto_explain'; SET auto_explain.log_min_duration = 0;
        SET auto_explain.log_nested_statements = on; SET auto_explain.log_level = notice""")
    repeated(database, replace(NOTE, cluster="earlier"))
    fail_over(database)
    assert not by_judge(database, NOTE)
    for grant in (NOTE, ORDER, replace(ORDER, fence=7)):
        announce(database, grant)
        repeated(database, renewed(grant))
    assert len(plans) > 100
    assert [plan for plan in plans if "cost=10000000" in plan or "JIT:" in plan] == []
