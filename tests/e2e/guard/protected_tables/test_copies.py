"""A copy of a database issues no version again that the original has issued since."""

import subprocess
from contextlib import closing

import psycopg
import pytest

from guard.sql.support import migrations, value
from harness import Postgres

from .support import OK, PROTECT, TABLES, dsn_of, edit, grant_for, observe, request, version, write

SCHEMA_0_2_0 = migrations("00[01]*") + migrations("002[0-5]*")
UPGRADE = migrations().removeprefix(SCHEMA_0_2_0)
IS_RESTORED = "SELECT version_floor > 0 FROM ringfence.history"


@pytest.fixture
def clone(postgres, cleanup):
    """Return a function that closes a connection, and returns connections to its database and a new copy."""

    def clone(database):
        dsn, name = dsn_of(database), database.info.dbname
        server = f"{dsn} user=postgres dbname=postgres"
        database.close()
        postgres.sql(server, f"CREATE DATABASE copy_{name} TEMPLATE {name} OWNER app_owner")
        cleanup.callback(postgres.sql, server, f"DROP DATABASE copy_{name} (FORCE)")
        dsns = (dsn, f"{dsn} dbname=copy_{name}")
        return [cleanup.enter_context(psycopg.connect(each, autocommit=True)) for each in dsns]

    return clone


def is_taken_for_restored(database):
    observe(database, grant_for("note/1"))
    return value(database, IS_RESTORED)


def assert_no_lost_edit(original, copy):
    """An agent has read an edit that the copy lacks, and a person then makes another one in the copy."""
    original.execute(edit(1))
    lost = version(original)
    copy.execute(edit(1))
    assert is_taken_for_restored(copy)

    for seen, expected in ((lost, "stale_version"), (version(copy), OK)):
        renewed = request(seen)
        renewed["grant"]["iat"] = 2**40
        assert write(copy, renewed)["outcome"] == expected


def test_a_copy_from_a_template_is_a_restore(empty, clone):
    empty.execute(TABLES + migrations())
    empty.execute(PROTECT)
    original, copy = clone(empty)
    assert_no_lost_edit(original, copy)
    assert not is_taken_for_restored(original)


@pytest.mark.matrix
def test_a_test_can_accept_its_copy(empty, clone):
    empty.execute(TABLES + migrations())
    empty.execute(PROTECT)
    _, copy = clone(empty)
    copy.execute("UPDATE ringfence.history SET timeline = DEFAULT")
    assert write(copy, request(version(copy)))["outcome"] == OK


def test_the_upgrade_is_no_restore_and_hides_none(empty, clone):
    empty.execute(TABLES + SCHEMA_0_2_0)
    empty.execute(PROTECT)
    seen = version(empty)
    original, copy = clone(empty)
    for database in (original, copy):
        database.execute(UPGRADE)
    assert write(original, request(seen))["outcome"] == OK
    assert is_taken_for_restored(copy)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("known", "is_restored"),
    [("'0' || timeline", True), ("timeline || '0'", False)],
    ids=["failover", "start"],
)
def test_the_upgrade_keeps_what_no_write_has_noticed(empty, known, is_restored):
    empty.execute(SCHEMA_0_2_0)
    empty.execute(f"UPDATE ringfence.history SET timeline = {known}")
    empty.execute(UPGRADE)
    assert is_taken_for_restored(empty) == is_restored
    assert value(empty, "SELECT failover_unix_ms FROM ringfence.history")


@pytest.mark.matrix
@pytest.mark.parametrize("schema", [migrations(), SCHEMA_0_2_0], ids=["current", "0.2.0"])
def test_the_restore_of_a_restored_database_is_noticed(empty, postgres, cleanup, schema):
    """Two new servers give the same object IDs to the tables of a dump."""

    def restored(dsn):
        server = cleanup.enter_context(closing(Postgres()))
        target = server.create_database()
        dump = subprocess.check_output(
            [postgres.bin_dir / "pg_dump", "--no-owner", "--no-acl", dsn], text=True
        )
        server.sql(target, dump)
        return target, cleanup.enter_context(psycopg.connect(target, autocommit=True))

    empty.execute(TABLES + schema)
    empty.execute(PROTECT)
    dsn, first = restored(dsn_of(empty))
    assert is_taken_for_restored(first)
    floor = value(first, "SELECT version_floor FROM ringfence.history")

    _, second = restored(dsn)
    second.execute(migrations().removeprefix(schema))
    assert is_taken_for_restored(second)
    assert value(second, "SELECT version_floor FROM ringfence.history") > floor
