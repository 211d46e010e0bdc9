"""The guard's SQL functions, called directly on the schema that the build under test installs."""

import psycopg
import pytest

from .support import attempt_for, judge, value


@pytest.fixture
def database(start_releases, dsn):
    start_releases("rust", dsn)
    with psycopg.connect(dsn, autocommit=True) as connection:
        yield connection


@pytest.fixture
def lease(run, name):
    return run.acquire(f"release/{name}")


def write(database, attempt):
    with database.transaction():
        assert judge(database, attempt) == "permitted"
        assert value(database, "SELECT ringfence.finish(%s, 200)", attempt)


@pytest.mark.matrix_except("judge")
@pytest.mark.parametrize("function", ["judge", "admit"])
def test_commit_without_finish_is_rejected_and_blocks_nothing(database, lease, function):
    with pytest.raises(psycopg.DatabaseError) as raised, database.transaction():
        value(database, f"SELECT ringfence.{function}(%s)", attempt_for(lease))
        database.execute("INSERT INTO releases VALUES ('unfinished', 1, '1.0.0')")
    assert raised.value.sqlstate == "RF500"
    assert value(database, "SELECT count(*) FROM releases") == 0
    write(database, attempt_for(lease))


@pytest.mark.matrix
def test_commit_after_free_is_accepted(database, lease):
    attempt = attempt_for(lease)
    with database.transaction():
        assert judge(database, attempt) == "permitted"
        assert value(database, "SELECT ringfence.free(%s)", attempt)
    write(database, attempt)


@pytest.mark.matrix
def test_write_succeeds_with_immediate_constraints(database, lease):
    with database.transaction():
        database.execute("SET CONSTRAINTS ALL IMMEDIATE")
        write(database, attempt_for(lease))


@pytest.mark.matrix
@pytest.mark.parametrize("deadline_ms", [0, -1])
def test_deadline_must_be_positive(database, lease, deadline_ms):
    with pytest.raises(psycopg.DatabaseError) as raised:
        judge(database, attempt_for(lease, deadline_ms=deadline_ms))
    assert raised.value.sqlstate == "RF400"
    write(database, attempt_for(lease))


def test_retry_with_another_business_key_is_a_conflict(database, lease):
    attempt = attempt_for(lease, business_key="invoice-1")
    write(database, attempt)
    assert judge(database, attempt) == "done"
    assert judge(database, attempt | {"business_key": "invoice-2"}) == "fingerprint_conflict"


@pytest.mark.matrix
def test_claim_keeps_a_stricter_commit_mode(database, lease):
    database.execute("SET synchronous_commit = remote_apply")
    with database.transaction():
        assert judge(database, attempt_for(lease, deadline_ms=1000)) == "permitted"
        assert value(database, "SHOW synchronous_commit") == "remote_apply"
