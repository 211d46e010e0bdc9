"""crates/guard/schema describes the same schema that the migrations produce."""

import re

import psycopg
import pytest
from psycopg import sql

from lib.migration import GUARD, STATEMENT, newest_migration, schema_files, tokens, upgrade

from .support import migrations


def installable(source):
    """Put the tables and types first, then the functions, and then the statements that can need both."""
    functions = [match[0] for match in STATEMENT.finditer(source)]
    others = re.sub(r"--.*", "", STATEMENT.sub("", source))
    types = re.compile(r"^CREATE (?:UNLOGGED )?(?:TABLE|TYPE) .*?;$", re.MULTILINE | re.DOTALL)
    return "\n".join([*types.findall(others), *functions, types.sub("", others)])


SCHEMA = (GUARD / "schema/overview.sql").read_text() + installable(
    "".join(path.read_text() for path in schema_files())
)

RELATIONS = "(SELECT oid FROM pg_class WHERE relnamespace = 'ringfence'::regnamespace)"
# Each query returns a name and the properties of that object. A null ACL stands for the default one.
CATALOG = {
    "schema": """SELECT nspname, coalesce(nspacl, acldefault('n', nspowner))::text
        FROM pg_namespace WHERE nspname !~ '^pg_'""",
    # This catches the kinds of object that no other query knows.
    "object": """SELECT pg_describe_object(classid, objid, 0) FROM pg_depend
        WHERE refclassid = 'pg_namespace'::regclass AND refobjid = 'ringfence'::regnamespace""",
    "relation": f"""SELECT relname, relkind, relpersistence, relreplident, reloptions, relrowsecurity,
            coalesce(relacl, acldefault('r', relowner))::text
        FROM pg_class WHERE oid IN {RELATIONS}""",
    "column": f"""SELECT relname || '.' || attname, rank() OVER (PARTITION BY attrelid ORDER BY attnum),
            format_type(atttypid, atttypmod), attcollation, attnotnull, attidentity, attgenerated, attstorage,
            attacl::text, pg_get_expr(adbin, adrelid)
        FROM pg_attribute JOIN pg_class ON oid = attrelid
        LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
        WHERE attrelid IN {RELATIONS} AND relkind = 'r' AND attnum > 0 AND NOT attisdropped""",
    "constraint": f"""SELECT conrelid::regclass || '.' || conname, pg_get_constraintdef(oid)
        FROM pg_constraint WHERE conrelid IN {RELATIONS}""",
    "index": "SELECT indexname, indexdef FROM pg_indexes WHERE schemaname = 'ringfence'",
    "sequence": "SELECT sequencename, * FROM pg_sequences WHERE schemaname = 'ringfence'",
    "trigger": f"""SELECT tgrelid::regclass || '.' || tgname, tgenabled, pg_get_triggerdef(oid)
        FROM pg_trigger WHERE tgrelid IN {RELATIONS} AND NOT tgisinternal""",
}
FUNCTIONS = """SELECT proname, pg_get_functiondef(oid), coalesce(proacl, acldefault('f', proowner))::text
    FROM pg_proc WHERE pronamespace = 'ringfence'::regnamespace ORDER BY oid::regprocedure::text"""
IS_TIMELINE_KNOWN = (
    "UPDATE ringfence.history SET timeline = timeline = ringfence.timeline(), database_id = ''"
)
TABLES = "SELECT tablename FROM pg_tables WHERE schemaname = 'ringfence'"


@pytest.fixture(scope="module")
def describe(postgres):
    """Return a function that runs a script, describes the resulting schema and rolls back."""

    def describe(script):
        found = {}
        with database.transaction(force_rollback=True):
            database.execute(script)
            for kind, query in CATALOG.items():
                for name, *properties in database.execute(query):
                    found[f"{kind} {name}"] = properties
            for name, definition, privileges in database.execute(FUNCTIONS):
                found.setdefault(f"function {name}", []).append((tokens(definition), privileges))
            # The timeline includes the table's object ID.
            database.execute(IS_TIMELINE_KNOWN if "ringfence.history" in script else "")
            # The key is random.
            database.execute("UPDATE ringfence.seal_key SET secret = ''" if "seal_key" in script else "")
            for (table,) in database.execute(TABLES):
                rows = sql.SQL("SELECT stored::text FROM {} AS stored ORDER BY 1")
                query = rows.format(sql.Identifier("ringfence", table))
                found[f"rows {table}"] = database.execute(query).fetchall()
        return found

    with psycopg.connect(postgres.create_database(), autocommit=True) as database:
        yield describe


@pytest.fixture(scope="module")
def migrated(describe):
    return describe(migrations())


def differences(left, right):
    return sorted(name for name in left.keys() | right.keys() if left.get(name) != right.get(name))


def test_schema_file_equals_the_migrated_schema(describe, migrated):
    assert differences(describe(SCHEMA), migrated) == []


def test_the_newest_migration_is_generated_from_the_schema():
    file, text = newest_migration()
    assert file.read_text() == text, "run scripts/generate-migration"


def test_a_generated_upgrade_adds_replaces_and_drops_functions(describe):
    def function(signature, body, options=""):
        return f"CREATE FUNCTION ringfence.{signature} RETURNS int LANGUAGE sql{options} AS $$ {body} $$;\n"

    same = "CREATE SCHEMA ringfence;\n" + function("same()", "SELECT 1")
    old = same + "".join(function(f"{name}()", "SELECT 1") for name in ("gone", "edited", "widened"))
    new = same.replace("SELECT", "-- A comment.\n SELECT") + "SET LOCAL check_function_bodies = off;\n"
    new += function("edited()", "SELECT ringfence.added()") + function("widened(a int)", "SELECT a")
    new += function("added()", "SELECT ringfence.widened(2)", " SECURITY DEFINER")
    new += "REVOKE EXECUTE ON FUNCTION ringfence.added() FROM PUBLIC;\n"

    statements = upgrade(old, new)
    assert differences(describe(old + statements), describe(new)) == []
    assert "same" not in statements and "DROP FUNCTION ringfence.edited" not in statements


def test_schema_file_defines_each_object_once():
    """Without these statements, PostgreSQL rejects a second definition."""
    assert not re.search(r"(?i) ; (CREATE OR REPLACE|DROP) ", " ".join(tokens(SCHEMA)))


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("old", "new", "difference"),
    [
        ("cardinality(scopes) > 32", "cardinality(scopes) >= 32", "function lock_marks"),
        ("'the principal'", "'the  principal'", "function lack_of_approval"),
        ("\nLANGUAGE plpgsql SECURITY DEFINER", "\nLANGUAGE plpgsql", "function prune_fence_holders"),
        ("REVOKE EXECUTE ON FUNCTION ringfence.prune", "--", "function prune_fence_holders"),
        ("more jsonb DEFAULT '{}'", "more jsonb DEFAULT '[]'", "function refusal"),
        ("begun integer NOT NULL DEFAULT 1", "begun integer NOT NULL DEFAULT 0", "column operations.begun"),
        ('topic text COLLATE "C"', "topic text", "column outbox.topic"),
        ("witness BETWEEN 1", "witness BETWEEN 0", "constraint ringfence.lives.lives_witness_check"),
        ("UNIQUE INDEX operations_approval", "INDEX operations_approval", "index operations_approval"),
        ("version REPLICA IDENTITY FULL", "version REPLICA IDENTITY DEFAULT", "relation schema_version"),
        ("2) = '00'", "2) = '01'", "trigger ringfence.fence_holders.prune"),
        ("VALUES (6), ", "VALUES ", "rows migrations"),
        (
            "GRANT SELECT ON SEQ",
            "GRANT SELECT ON ringfence.marks TO PUBLIC; GRANT SELECT ON SEQ",
            "relation marks",
        ),
        (
            "SET LOCAL check_",
            "CREATE TYPE ringfence.mode AS ENUM (); SET LOCAL check_",
            "object type ringfence.mode",
        ),
    ],
)
def test_comparison_finds_a_change(describe, migrated, old, new, difference):
    assert SCHEMA.count(old) == 1
    assert differences(describe(SCHEMA.replace(old, new)), migrated) == [difference]
