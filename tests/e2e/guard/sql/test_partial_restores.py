"""A reseed fails if the service's tables were restored without the guard's, and only then."""

import subprocess
from dataclasses import replace

import psycopg
import pytest

from .grants import Grant, by_judge
from .support import migrations, value

NOTE = Grant("cluster", 5, {"note/a": "x"})
RESEEDER = Grant("cluster", 20, {"ops/restore": "x"})
NOTES = "CREATE TABLE notes (id text PRIMARY KEY); INSERT INTO notes VALUES ('a')"
ACCEPT = "SELECT ringfence.accept_partial_restore()"


def reseed(database):
    """Return the error's description of a retry, or `reseeded`. Nothing changes."""
    try:
        with database.transaction(force_rollback=True):
            value(database, "SELECT ringfence.reseed(%s)", RESEEDER.claims)
    except psycopg.Error as error:
        assert error.sqlstate == "RF500" and ACCEPT in str(error)
        return str(error).partition(";")[0].partition("would ")[2]
    return "reseeded"


@pytest.fixture
def restore(postgres, dsn, database):
    """Return a function that dumps the database, drops schemas, and restores the dump."""

    def restore(dropped, *dump_flags, flags=()):
        dump = subprocess.check_output([postgres.bin_dir / "pg_dump", "-Fc", *dump_flags, dsn])
        database.execute(f"DROP SCHEMA {dropped} CASCADE; CREATE SCHEMA public")
        command = [postgres.bin_dir / "pg_restore", "--clean", "--if-exists", *flags, "-d", dsn]
        subprocess.run(command, input=dump, check=True)

    database.execute(NOTES)
    return restore


@pytest.mark.matrix_except("flags0")
@pytest.mark.parametrize("flags", [[], ["--single-transaction"]])
def test_restore_into_a_new_database_fails_until_it_is_accepted(database, restore, flags):
    assert by_judge(database, NOTE, key="first")
    restore("public, ringfence", "-n", "public", flags=flags)
    database.execute(migrations())
    assert reseed(database) == "run twice"
    assert by_judge(database, NOTE, key="first")
    assert reseed(database) == "run twice"
    database.execute(ACCEPT)
    assert reseed(database) == "reseeded"


@pytest.mark.matrix
@pytest.mark.parametrize("is_readable", [True, False])
def test_table_without_a_key_or_a_privilege_counts(database, restore, name, is_readable):
    if is_readable:
        database.execute("ALTER TABLE notes DROP CONSTRAINT notes_pkey")
    restore("public, ringfence", "-n", "public")
    database.execute(migrations())
    if not is_readable:
        role = f"service_{name}"
        database.execute(f"""CREATE ROLE {role}; GRANT USAGE ON SCHEMA ringfence TO {role};
            GRANT ALL ON ALL TABLES IN SCHEMA ringfence TO {role}; SET ROLE {role}""")
    assert reseed(database) == "run twice"


@pytest.mark.matrix
def test_server_need_not_reveal_its_timeline(database, restore, name):
    restore("public, ringfence", "-n", "public")
    database.execute(f"""REVOKE EXECUTE ON FUNCTION pg_current_wal_insert_lsn FROM PUBLIC;
        CREATE ROLE owner_{name}; GRANT CREATE ON DATABASE {database.info.dbname} TO owner_{name};
        SET ROLE owner_{name}; {migrations()}""")
    assert value(database, "SELECT timeline FROM ringfence.installation") is None
    assert reseed(database) == "run twice"
    database.execute(ACCEPT)
    assert reseed(database) == "reseeded"


def test_each_restore_over_the_existing_database_must_be_accepted(database, restore):
    assert by_judge(database, NOTE)
    for _ in range(2):
        restore("public", "-n", "public")
        assert reseed(database) == "be skipped"
        database.execute(ACCEPT)
        assert reseed(database) == "reseeded"


@pytest.mark.matrix
@pytest.mark.parametrize("flags", [[], ["--single-transaction"]])
def test_complete_restore_passes_before_and_after_the_first_write(database, restore, flags):
    for _ in range(2):
        restore("public, ringfence", flags=flags)
        assert reseed(database) == "reseeded"
        database.execute("SELECT ringfence.notice_failover()")
        assert by_judge(database, replace(NOTE, issued_unix_s=2**39))


@pytest.mark.matrix
def test_complete_dump_of_an_earlier_schema_passes(database, restore):
    database.execute("DROP SCHEMA ringfence CASCADE;" + migrations("000*"))
    restore("public, ringfence")
    database.execute(migrations("001*"))
    assert reseed(database) == "reseeded"


def test_existing_rows_and_later_migrations_are_not_a_restore(database):
    database.execute(f"{NOTES}; DROP SCHEMA ringfence CASCADE; {migrations()}")
    assert reseed(database) == "reseeded"
    assert by_judge(database, NOTE)
    database.execute("ALTER TABLE notes ADD number serial; CREATE TABLE later AS TABLE notes")
    assert reseed(database) == "reseeded"


@pytest.mark.matrix
def test_copy_of_a_server_that_got_its_guard_after_a_restore_passes(database, restore):
    restore("public, ringfence", "-n", "public")
    database.execute(migrations())
    assert by_judge(database, NOTE)
    for change in ("timeline = 'earlier'", "server_start = 'epoch'"):
        with database.transaction(force_rollback=True):
            database.execute(f"UPDATE ringfence.installation SET {change}")
            assert reseed(database) == "reseeded"
