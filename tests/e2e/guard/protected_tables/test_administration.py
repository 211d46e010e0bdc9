"""Roles, tenants, upgrades and dumps, as a database administrator handles them."""

import subprocess
import uuid
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from ringfence.guard import migrate

from docs.pages import blocks
from guard.sql.support import migrations, value
from harness import wait_until

from .support import (
    OK,
    PROTECT,
    SCHEMA_0_1_5,
    TABLES,
    dsn_of,
    edit,
    grant_for,
    observe,
    owned_database,
    request,
    version,
    warnings_of,
    write,
)

[GRANDCHILDREN] = [block for block in blocks("guides/guard-postgres.md", "sql") if "replies" in block]
ODD_NAMES = """CREATE TABLE "Odd.s" ("a ""b" text, day date, "Seen" date, PRIMARY KEY (day, "a ""b"));
    SELECT ringfence.protect('"Odd.s"', 'odd+/{day}/{a "b}.md', '{Seen}');"""
HISTORY = "SELECT timeline = ringfence.timeline(), version_floor, has_protected_tables FROM ringfence.history"
PROTECTIONS = """SELECT to_jsonb(known) - 'layout' - 'columns_since'
    FROM ringfence.protected_tables AS known ORDER BY number"""


@pytest.mark.matrix
@pytest.mark.parametrize("upgrader", [None, "owner", "administrator"])
def test_administrator_can_leave_the_role_of_the_owner(empty, superuser, upgrader):
    role = f"admin_{uuid.uuid4().hex}"
    superuser.execute(f"CREATE ROLE {role} LOGIN IN ROLE app_owner")
    empty.execute(TABLES + (SCHEMA_0_1_5 if upgrader else migrations()))
    with psycopg.connect(empty.info.dsn, user=role, autocommit=True) as administrator:
        administrator.execute(PROTECT)
        migrate(administrator if upgrader == "administrator" else empty)
    superuser.execute(f"REVOKE app_owner FROM {role}")

    empty.execute(edit(2))
    seen = version(empty)
    empty.execute(edit(1) + "UPDATE notes SET last_seen = now()")
    assert write(empty, request(seen + 1))["outcome"] == OK
    empty.execute(PROTECT)


def test_upgrade_keeps_versions_and_updates_the_intact_tables(empty):
    empty.execute(TABLES + SCHEMA_0_1_5)
    empty.execute(PROTECT + ODD_NAMES + edit(1) * 3)
    seen = write(empty, request(version(empty)))["version"]
    empty.execute('ALTER TABLE "Odd.s" RENAME day TO night')
    warnings = warnings_of(empty, migrations().partition(SCHEMA_0_1_5)[2])
    assert warnings == 'the protection of public."Odd.s" was not updated; call ringfence.protect for it again'

    assert write(empty, request(seen))["outcome"] == OK
    empty.execute("ALTER TABLE notes ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
    assert version(empty) == seen + 1


@pytest.mark.matrix
@pytest.mark.parametrize(
    "schema",
    [
        pytest.param(migrations() + PROTECT + ODD_NAMES, id="current"),
        pytest.param(SCHEMA_0_1_5 + PROTECT + ODD_NAMES, id="0.1.5"),
        pytest.param(migrations("000*") + migrations("001[01]*"), id="0.1.4"),
        pytest.param(migrations("000[1-5]*"), id="0.1.0"),
    ],
)
def test_migrate_completes_a_dump_without_data(empty, postgres, schema):
    empty.execute(TABLES)
    empty.execute(schema)
    dump = subprocess.check_output([postgres.bin_dir / "pg_dump", "--schema-only", dsn_of(empty)], text=True)
    migrate(empty)
    with owned_database(postgres) as copy, psycopg.connect(copy, autocommit=True) as restored:
        postgres.sql(copy, dump)
        migrate(restored)
        for query in (PROTECTIONS, "TABLE ringfence.migrations ORDER BY 1", HISTORY):
            assert restored.execute(query).fetchall() == empty.execute(query).fetchall()

        if PROTECT not in schema:
            restored.execute(PROTECT)
        restored.execute("INSERT INTO notes VALUES (1), (2)")
        assert write(restored, request(version(restored)), edit(2))["outcome"] == "out_of_scope"
        assert write(restored, request(version(restored)))["outcome"] == OK


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("resource", "call"),
    [("note/9", PROTECT), ("notes", ODD_NAMES)],
    ids=["protect again", "protect another"],
)
def test_waiting_agent_yields_to_a_migration(agent, person, owner, resource, call):
    """After a second, the agent has looked for a deadlock, so only the migration can find one."""
    observe(agent, grant_for(resource))
    pid = agent.info.backend_pid
    has_waited = f"SELECT now() - query_start > '1.1 s' FROM pg_stat_get_activity({pid})"
    with ThreadPoolExecutor() as pool, person.transaction():
        person.execute("ALTER TABLE notes ADD title text")
        waiting = pool.submit(write, agent, request(None, resource), "INSERT INTO notes VALUES (9)")
        wait_until("the agent has waited or yielded", lambda: waiting.done() or value(owner, has_waited))
        person.execute(call)
    assert waiting.result()["outcome"] == "busy"


@pytest.mark.matrix
def test_protecting_again_rewrites_no_records(person):
    person.execute("SELECT ringfence.unprotect('comments');" + edit(1))
    records = "SELECT array_agg(ctid::text) FROM ringfence.changes WHERE resource = 'note/1'"
    before, seen = value(person, records), version(person)
    person.execute("SELECT ringfence.protect('notes', 'note/{id}')")
    assert (value(person, records), version(person)) == (before, seen + 1)


@pytest.mark.matrix
def test_tenants_are_told_to_name_themselves(agent):
    with agent.transaction(force_rollback=True):
        agent.execute("""CREATE SCHEMA acme; SET LOCAL search_path = acme, public;
            CREATE TABLE notes (id integer PRIMARY KEY)""")
        assert "as in acme/note/{id}" in warnings_of(agent, "SELECT ringfence.protect('notes', 'note/{id}')")
        agent.execute("SELECT ringfence.unprotect('notes')")
        assert warnings_of(agent, "SELECT ringfence.protect('notes', current_schema() || '/note/{id}')") == ""
        agent.execute("DROP SCHEMA acme CASCADE")
        assert write(agent, request(version(agent)))["outcome"] == OK


def test_guide_covers_the_cascades_that_protect_names(agent, person):
    person.execute("""CREATE TABLE replies (comment_id integer REFERENCES comments ON DELETE CASCADE);
        CREATE TABLE note_tags (note_id integer REFERENCES notes ON DELETE CASCADE);
        CREATE TABLE invoices (note_id integer REFERENCES notes); INSERT INTO replies VALUES (12)""")
    assert "public.notes cascade to public.note_tags, public.replies," in warnings_of(person, PROTECT)
    assert warnings_of(person, GRANDCHILDREN + PROTECT) == ""

    delete = "DELETE FROM notes WHERE id = 1"
    for change in ("INSERT INTO replies VALUES (11)", "INSERT INTO note_tags VALUES (1)"):
        seen = version(agent)
        person.execute(change)
        assert write(agent, request(seen), delete)["outcome"] == "stale_version"
    assert write(agent, request(version(agent)), delete)["outcome"] == OK
