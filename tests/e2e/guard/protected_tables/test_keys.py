"""The triggers name a row as its routes do."""

import psycopg
import pytest
from ringfence.names import resource_id

from .support import OK, edit, grant_for, request, version, warnings_of, write

UUID = "0a1b2c3d-0000-4000-8000-00000000000f"
NAMES = ["plain", "a b", "a~20b", "it's", "%", "{}", "**", "..", ".x", "a\n", "a\\b", "a/b", "a//b",
    "/c", "d/", "\u00e9", "o\u0301", "\U0001f600", "x" * 128, "x" * 129, "\u00fc" * 50]  # fmt: skip


def protect_items(database, key_type):
    database.execute(f"""CREATE TABLE items ("Key" {key_type}, body text);
        SELECT ringfence.protect('items', 'item/{{Key}}')""")


def test_text_keys_are_escaped_as_in_the_sdk(agent):
    protect_items(agent, "varchar(200) PRIMARY KEY")
    for name in NAMES:
        resource = resource_id(f"item/{name}")
        assert version(agent, resource) is None
        agent.execute("DELETE FROM items")
        agent.execute("INSERT INTO items VALUES (%s)", [name])
        seen = version(agent, resource)
        assert seen, name
        assert write(agent, request(seen, resource), "UPDATE items SET body = 'x'")["version"] == seen + 1


@pytest.mark.matrix
def test_no_key_rejects_a_person(person):
    protect_items(person, "text")
    for name in (None, "", "/", "/".join(map(str, range(3000)))):
        person.execute("INSERT INTO items VALUES (%s)", [name])
    assert person.execute("UPDATE items SET body = 'x'").rowcount == 4


@pytest.mark.matrix_except("date-*")
@pytest.mark.parametrize(
    ("key_type", "key"),
    [
        ("uuid", UUID),
        ("date", "2027-01-02"),
        ("char(9)", "ab"),
        ("numeric(5)", "-7"),
        ("tag", "a"),
        ("price", "1.50"),
        ("citext", "a"),
    ],
)
def test_session_settings_do_not_change_a_name(agent, person, key_type, key):
    agent.execute("CREATE TYPE letter AS ENUM ('a'); CREATE DOMAIN tag AS letter")
    agent.execute("CREATE DOMAIN price AS numeric(5, 2)")
    if key_type == "citext":
        agent.execute("CREATE EXTENSION citext")
    protect_items(agent, key_type)
    agent.execute(f"INSERT INTO items VALUES ('{key.upper() if key_type == 'citext' else key}')")
    seen = version(agent, f"item/{key}")
    person.execute("SET DateStyle = German; SET search_path = ''; UPDATE public.items SET body = 'x'")
    assert version(agent, f"item/{key}") == seen + 1
    assert version(agent, "item/other") is None
    agent.execute("ALTER TABLE items ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
    assert version(agent, f"item/{key}") == seen + 1


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("since", "column"),
    [
        (13, "smallserial"),
        (13, "bigint GENERATED ALWAYS AS IDENTITY"),
        (13, "text GENERATED ALWAYS AS (lower(name)) STORED, name text DEFAULT 'A'"),
        (13, "integer DEFAULT 1 PRIMARY KEY DEFERRABLE"),
        (15, "numeric(5, -2) DEFAULT 149 UNIQUE NULLS NOT DISTINCT"),
        (18, "uuid DEFAULT uuidv7()"),
        (18, "text COLLATE pg_unicode_fast DEFAULT 'a'"),
        (18, "serial, size integer GENERATED ALWAYS AS (length(body)) VIRTUAL"),
        (18, """serial, valid daterange DEFAULT '(,)', PRIMARY KEY ("Key", valid WITHOUT OVERLAPS)"""),
    ],
)
def test_each_kind_of_column_is_versioned(agent, since, column):
    if agent.info.server_version < since * 10_000:
        pytest.skip(f"needs PostgreSQL {since}")
    agent.execute("CREATE EXTENSION btree_gist")
    protect_items(agent, column)
    [(resource,)] = agent.execute("""INSERT INTO items DEFAULT VALUES RETURNING 'item/' || "Key" """)
    seen, update = version(agent, resource), "UPDATE items SET body = concat(body, 'x')"
    agent.execute(f"{update}; UPDATE items SET body = body")
    assert write(agent, request(seen, resource), update)["outcome"] == "stale_version"
    assert write(agent, request(seen + 1, resource), update)["version"] == seen + 2


@pytest.mark.matrix
def test_other_built_in_types_are_refused(agent):
    accepted = set()
    types = """SELECT typname FROM pg_type
        WHERE typnamespace = 'pg_catalog'::regnamespace AND typtype IN ('b', 'r', 'm') AND typarray <> 0"""
    for name in ["_int4", *(name for (name,) in agent.execute(types))]:
        try:
            with agent.transaction(force_rollback=True):
                protect_items(agent, f'"{name}"')
            accepted.add(name)
        except psycopg.DatabaseError as error:
            assert "use an integer" in str(error)
    assert accepted == {"int2", "int4", "int8", "uuid", "date", "text", "varchar", "bpchar"}


@pytest.mark.long
def test_virtual_key_stops_only_agents(agent):
    if agent.info.server_version < 180_000:
        pytest.skip("needs PostgreSQL 18")
    seen, insert = version(agent), "INSERT INTO stars VALUES (1)"
    agent.execute("CREATE TABLE stars (target integer, note integer GENERATED ALWAYS AS (target) VIRTUAL)")
    assert "use a STORED column" in warnings_of(agent, "SELECT ringfence.protect('stars', 'note/{note}')")
    agent.execute(insert)
    for attempt, handler in [(request(seen + 1), edit(1)), (request(None, "notes"), insert)]:
        with pytest.raises(psycopg.DatabaseError, match="use a STORED column"):
            write(agent, attempt, handler)


def test_other_spelling_has_the_version_and_needs_the_lease_of_the_row(agent, person):
    seen, subtree = version(agent, "note/01"), grant_for("note/**").claims
    person.execute(edit(1))
    assert write(agent, request(seen, "note/01", grant=subtree))["outcome"] == "stale_version"
    assert write(agent, request(seen + 1, "note/01"))["outcome"] == "out_of_scope"
    assert write(agent, request(seen + 1, "note/01", grant=subtree))["version"] == seen + 2


@pytest.mark.matrix
def test_resource_below_a_text_key_is_not_protected(agent):
    protect_items(agent, "text")
    result = write(agent, request(7, "item/a/settings"), "")
    assert (result["outcome"], result["protected"]) == (OK, False)


@pytest.mark.matrix
@pytest.mark.parametrize("row_security", ["DISABLE", "ENABLE"])
def test_row_is_created_once_under_another_spelling(agent, row_security):
    agent.execute(f"""ALTER TABLE notes {row_security} ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        CREATE POLICY everything ON notes USING (true)""")
    upsert = "INSERT INTO notes VALUES (9) ON CONFLICT (id) DO UPDATE SET body = 'new'"
    for outcome in (OK, "out_of_scope"):
        assert write(agent, request(None, "note/09"), upsert)["outcome"] == outcome
