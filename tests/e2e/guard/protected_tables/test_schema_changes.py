"""Migrations and database tools either keep the protection, or stop only agents, with advice."""

import subprocess

import psycopg
import pytest

from guard.python_sdk.support import temporary_database
from guard.sql.grants import by_api, by_enter
from guard.sql.proxies import pgbouncer
from guard.sql.support import migrations, value

from .support import (
    MAINTAIN,
    OK,
    PROTECT,
    TABLES,
    admission,
    edit,
    grant_for,
    owned_database,
    request,
    version,
    write,
)

PARTITIONS = """
    CREATE TABLE events (note_id integer, day integer) PARTITION BY LIST (day);
    CREATE TABLE early PARTITION OF events FOR VALUES IN (1);
    SELECT ringfence.protect('events', 'note/{note_id}');
    CREATE TABLE late PARTITION OF events FOR VALUES IN (2);
    INSERT INTO events VALUES (1, 1), (1, 2);"""
LEFTOVERS = """SELECT (SELECT count(*) FROM pg_trigger WHERE tgname ~ '^ringfence')
    + (SELECT count(*) FROM pg_proc WHERE proname ~ '^(record|find|lock)_[0-9]')
    + (SELECT count(*) FROM ringfence.changes) + (SELECT count(*) FROM ringfence.protected_tables)"""


@pytest.mark.matrix_except("ADD*")
@pytest.mark.parametrize(
    "migration",
    [
        "RENAME meta TO extra",
        "RENAME last_seen TO seen_on",
        "DROP last_seen",
        "ADD place point DEFAULT '1,2'",
    ],
)
def test_other_columns_can_change(agent, migration):
    seen = write(agent, request(version(agent)))["version"]
    agent.execute(f"ALTER TABLE notes {migration}; UPDATE notes SET body = body")
    assert write(agent, request(seen))["version"] == seen + 1


@pytest.mark.matrix_except("*DISABLE TRIGGER*")
@pytest.mark.parametrize(
    ("migration", "table", "key"),
    [
        ("ALTER TABLE notes RENAME id TO number", "notes", "number"),
        ("ALTER TABLE notes RENAME TO memos", "memos", "id"),
        ("ALTER TABLE notes DISABLE TRIGGER USER", "notes", "id"),
        ("ALTER TABLE notes RENAME TO old; CREATE TABLE notes AS TABLE old", "notes", "id"),
    ],
)
def test_lost_key_or_trigger_stops_only_agents(agent, person, migration, table, key):
    seen = write(agent, request(version(agent)))["version"]
    update = f"UPDATE {table} SET body = body || 'x' WHERE {key} = 1"
    person.execute(migration)
    for _ in range(2):
        with pytest.raises(psycopg.DatabaseError, match=r"public\.notes has lost .* call ringfence\.protect"):
            write(agent, request(seen), update)
        person.execute(update)

    person.execute("SELECT ringfence.protect(%s, %s)", [table, f"note/{{{key}}}"])
    assert write(agent, request(seen), update)["outcome"] == "stale_version"
    assert write(agent, request(version(agent)), update)["outcome"] == OK


@pytest.mark.parametrize("rewrite", ["VACUUM FULL notes", "TRUNCATE comments"])
def test_a_new_file_alone_outdates_no_later_read(agent, rewrite):
    agent.execute(rewrite)
    assert write(agent, request(version(agent)))["outcome"] == OK


def test_wider_key_rejects_no_open_session(person):
    person.execute(edit(1))
    seen = version(person)
    person.execute("ALTER TABLE notes ALTER id TYPE bigint;" + edit(1))
    assert version(person) > seen


@pytest.mark.matrix_except("INSERT*", "*DETACH*")
@pytest.mark.parametrize(
    "change",
    [
        "INSERT INTO late VALUES (1, 2)",
        "UPDATE events SET day = 2",
        "TRUNCATE early",
        "TRUNCATE late",
        "DROP TABLE late",
        "ALTER TABLE events DETACH PARTITION early",
        "CREATE TABLE more (note_id, day) AS SELECT 1, 3; ALTER TABLE events ATTACH PARTITION more DEFAULT",
        f"ALTER TABLE notes DISABLE TRIGGER USER; {edit(1)} ALTER TABLE notes ENABLE TRIGGER USER",
        f"ALTER TABLE notes DISABLE TRIGGER USER; {edit(1)}"
        "ALTER TABLE notes ENABLE ALWAYS TRIGGER ringfence_record, ENABLE ALWAYS TRIGGER ringfence_truncate",
        "ALTER TABLE notes ALTER body TYPE text USING upper(body)",
    ],
)
def test_partitions_rewrites_and_disabled_triggers_hide_no_change(agent, change):
    agent.execute(PARTITIONS)
    assert write(agent, request(version(agent)))["outcome"] == "stale_version"
    seen = write(agent, request(version(agent)))["version"]
    agent.execute(change)
    assert write(agent, request(seen))["outcome"] == "stale_version"
    assert write(agent, request(version(agent)))["outcome"] == OK


def test_dump_keeps_the_checks_and_outdates_earlier_reads(agent, postgres, dsn):
    seen = write(agent, request(version(agent)))["version"]
    with owned_database(postgres) as copy, psycopg.connect(copy, autocommit=True) as restored:
        postgres.sql(copy, subprocess.check_output([postgres.bin_dir / "pg_dump", dsn], text=True))
        assert write(restored, request(seen))["outcome"] == "grant_expired"
        # This stands for a renewal of the lease.
        restored.execute("UPDATE ringfence.history SET failover_unix_ms = NULL")
        assert version(restored) > seen + 2**30
        seen = version(restored)
        assert write(restored, request(seen), edit(2))["outcome"] == "out_of_scope"
        assert write(restored, request(seen))["version"] == seen + 1


def test_pooled_connection_keeps_no_grant(connect, dsn):
    with pgbouncer(dsn) as pool, psycopg.connect(pool, autocommit=True, prepare_threshold=None) as pooled:
        seen = write(pooled, request(version(pooled)))["version"]
        pooled.execute(edit(1) + edit(2))
        assert write(pooled, request(seen))["outcome"] == "stale_version"
        assert value(pooled, "SHOW lock_timeout") == "0"


@pytest.mark.matrix
def test_upgrade_outdates_only_the_reads_of_a_changed_layout(empty):
    released = migrations("00[01]*") + migrations("002[0-4]*")
    empty.execute(TABLES + released)
    empty.execute(PROTECT + "CREATE TABLE events (id integer) PARTITION BY LIST (id)")
    empty.execute("CREATE TABLE early PARTITION OF events DEFAULT; INSERT INTO events VALUES (1)")
    empty.execute("SELECT ringfence.protect('events', 'event/{id}')")
    note, event = version(empty), version(empty, "event/1")
    empty.execute("CREATE TABLE late PARTITION OF events FOR VALUES IN (2)")

    empty.execute(migrations("002[5-9]*"))
    assert write(empty, request(note))["outcome"] == OK
    assert write(empty, request(event, "event/1"), "DELETE FROM events")["outcome"] == "stale_version"


def test_unprotect_removes_everything(agent):
    agent.execute(PROTECT + PARTITIONS)
    agent.execute("DROP TABLE comments; ALTER TABLE events DETACH PARTITION early")
    for table in ("notes", "comments", "events", "notes"):
        agent.execute("SELECT ringfence.unprotect(%s)", [table])
    assert value(agent, LEFTOVERS) == 0


@pytest.mark.matrix
def test_bad_arguments_get_advice(agent):
    agent.execute(PARTITIONS + "CREATE VIEW recent AS TABLE notes")
    for call, advice in {
        "protect('notes', 'note')": "such as note/{id}",
        "protect('notes', NULL)": "such as note/{id}",
        "protect('notes', 'note/{id}/**')": "such as note/{id}",
        "protect('notes', 'note/{id}-{body}')": "at most one column in each segment",
        "protect('notes', 'note/{pk}')": "no column 'pk'; use one of id, body",
        "protect('notes', 'note/{id}', '{seen}')": "no column 'seen'",
        "protect('notes', 'note/{id}', '{id}')": "remove it from ignore",
        "protect('notes', 'note/{meta}')": "use an integer",
        "protect('notes', 'memo/{id}')": "call ringfence.unprotect first",
        "protect('comments', 'note/c{id}')": "overlaps note/{",
        "protect('recent', 'note/{id}')": "name the table that stores the rows",
        "protect('early', 'note/{note_id}')": "protect public.events",
        "unprotect('memos')": "use a name from ringfence.protected_tables",
        "version('memo/1')": "call ringfence.protect",
    }.items():
        with pytest.raises(psycopg.DatabaseError) as error:
            agent.execute(f"SELECT ringfence.{call}")
        assert advice in str(error.value)


def test_unprotect_lowers_no_version_below_a_text_key(agent):
    agent.execute("""CREATE TABLE books (id text); CREATE TABLE pages (book, id) AS SELECT 'a', 1;
        SELECT ringfence.protect('books', 'book/{id}'), ringfence.protect('pages', 'book/{book}/{id}')""")
    seen = version(agent, "book/a/1")
    agent.execute("SELECT ringfence.unprotect('books')")
    assert version(agent, "book/a/1") == seen


def test_open_session_and_earlier_record_survive_the_upgrade(postgres):
    with temporary_database(postgres) as dsn, psycopg.connect(dsn, autocommit=True) as database:
        released, grant = migrations("000*") + migrations("001[01]*"), grant_for("note/1")
        database.execute(TABLES + released + "CREATE PUBLICATION everything FOR ALL TABLES")
        assert by_enter(database, grant, key="earlier") and not by_enter(database, grant, key="earlier")

        postgres.sql(dsn, migrations().removeprefix(released) + PROTECT)
        assert admission(database, grant.attempt(key="earlier", account="alice")) == "done"
        assert by_api(database, grant)
        assert write(database, request(version(database), "note/1", "note/2"), edit(2) * 20)["outcome"] == OK
        database.execute(MAINTAIN)
