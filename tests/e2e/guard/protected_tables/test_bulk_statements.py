"""A statement trigger records a person's large statement, with the results of the row trigger."""

from typing import Any

import psycopg
import pytest
from psycopg.types.json import Jsonb

from guard.sql.support import migrations, value

from .shop import STALE, checked, position
from .support import OK, PROTECT, TABLES, begin, edit, grant_for, request, transaction, version, write

Database = psycopg.Connection

STORE = """
    CREATE TABLE products (id integer PRIMARY KEY, price integer DEFAULT 10, quantity integer DEFAULT 5,
        updated date, details json DEFAULT '{}');
    CREATE TABLE parts (id integer, product integer REFERENCES products ON DELETE CASCADE ON UPDATE CASCADE,
        size integer DEFAULT 1);
    CREATE INDEX ON parts (product);
    INSERT INTO products SELECT generate_series(1, 400);
    INSERT INTO parts SELECT id, id / 2 FROM generate_series(2, 601) AS id;
    SELECT ringfence.protect('products', 'product/{id}', ignore => '{updated}', independent => '{quantity}');
    SELECT ringfence.protect('parts', 'product/{product}');"""
GROW = "INSERT INTO products SELECT generate_series(401, 1200);"
RAISE = "UPDATE products SET price = price + 1"
EDIT = f"{RAISE} WHERE id = 1"
BY_ROW = """DROP TRIGGER ringfence_statement_update ON products;
    DROP TRIGGER ringfence_statement_update ON parts;"""
IS_BY_STATEMENT = """SELECT coalesce(bool_or(ringfence.state('bulk_' || number) = 'recorded'), false)
    FROM ringfence.protected_tables"""
OWN_RECORDS = """SELECT resource, weight, is_independent, actor, changed FROM ringfence.changes
    WHERE transaction_id = txid_current() AND newest_merged_id IS NULL ORDER BY 1, 3, 5"""
RECORDS = "SELECT count(*) FROM ringfence.changes"
STATEMENT_TRIGGERS = """SELECT array_agg(DISTINCT tgrelid::regclass::text) FROM pg_trigger
    WHERE starts_with(tgname, 'ringfence_statement')"""
OTHER_ROW = """
    CREATE FUNCTION other_row() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN UPDATE products SET quantity = quantity + 1 WHERE id = 400; RETURN NEW; END $$;
    CREATE TRIGGER nested {} UPDATE OF price ON products FOR EACH ROW WHEN (new.id IN (300, 389))
        EXECUTE FUNCTION other_row();"""
UPSERT = "INSERT INTO products SELECT generate_series(390, 700) ON CONFLICT (id) DO UPDATE SET price = 0"
MERGE = """MERGE INTO products USING generate_series(350, 700) AS number ON id = number
    WHEN MATCHED AND id > 390 THEN DELETE WHEN MATCHED THEN UPDATE SET price = 0
    WHEN NOT MATCHED THEN INSERT VALUES (number)"""
PARENT = "CREATE TABLE goods (id integer, price integer); ALTER TABLE products INHERIT goods;"
LEVELS = ["READ COMMITTED", pytest.param("REPEATABLE READ", marks=pytest.mark.matrix)]
UPGRADE = migrations("002[6-9]*")

BY_STATEMENT = {
    "columns": """SET LOCAL ringfence.actor = 'O''Neil'; UPDATE products SET price = price + id % 2,
        quantity = quantity + id % 3, updated = CASE WHEN id % 5 = 0 THEN date '2027-01-01' END,
        details = CASE WHEN id % 7 = 0 THEN '{ }' ELSE details END""",
    "keys": "UPDATE products SET id = id + 1000, quantity = id % 2",
    "upsert": UPSERT,
    "merge": MERGE,
    "cascade": "DELETE FROM products WHERE id <= 200",
    "null keys": """UPDATE parts SET size = 2, product = nullif(product, 7); UPDATE parts SET size = 3;
        UPDATE parts SET product = 7; INSERT INTO parts SELECT generate_series(1, 300); DELETE FROM parts""",
    "later statements": f"""{RAISE}; {EDIT}; UPDATE products SET quantity = 1 WHERE id < 4;
        UPDATE products SET updated = now() WHERE id = 5; DELETE FROM products WHERE id > 397;
        INSERT INTO products VALUES (500), (501); {RAISE} WHERE false; TRUNCATE parts""",
    "two in one": f"WITH first AS ({RAISE} WHERE id <= 200) DELETE FROM products WHERE id > 310",
    "nested before": OTHER_ROW.format("BEFORE") + f"{RAISE} WHERE id < 390",
    "nested after": OTHER_ROW.format("AFTER") + f"{RAISE} WHERE id < 390",
    "savepoint": f"{RAISE}; SAVEPOINT here; {RAISE}; ROLLBACK TO here; {EDIT}",
    "renamed key": f"{RAISE}; {EDIT}; ALTER TABLE products RENAME id TO number; {RAISE}",
    "renamed ignored column": "ALTER TABLE products RENAME updated TO seen; UPDATE products SET seen = now()",
    "altered columns": f"""{RAISE}; {EDIT}; ALTER TABLE products DROP details, ADD code integer DEFAULT 7;
        UPDATE products SET code = 7 + id % 2; {EDIT}; UPDATE products SET code = code WHERE id = 2""",
}
BY_ROW_ONLY = {
    "small statements": f"DO $$ BEGIN FOR i IN 1..3 LOOP {RAISE} WHERE id <= 200; END LOOP; END $$",
    "inheritance child": f"{PARENT} UPDATE goods SET price = 0; {RAISE}",
    "inheritance parent": f"""CREATE TABLE old () INHERITS (products);
        INSERT INTO old VALUES (1), (999); {RAISE}""",
    "attached": f"""{RAISE}; CREATE TABLE goods (LIKE products) PARTITION BY RANGE (id);
        ALTER TABLE goods ATTACH PARTITION products DEFAULT; UPDATE goods SET price = 0""",
    "disabled": f"{RAISE}; ALTER TABLE products DISABLE TRIGGER ringfence_statement_delete; {RAISE}",
}
# The row trigger compares the columns that `protect` saw, so it cannot name these.
NEWLY_NAMED = {"renamed ignored column", "altered columns"}


@pytest.fixture
def store(person: Database) -> Database:
    person.execute(STORE)
    return person


def run_once(database: Database, setup: str, script: str) -> tuple[bool, list[Any]]:
    with database.transaction(force_rollback=True):
        database.execute(setup)
        database.execute(script)
        return value(database, IS_BY_STATEMENT), database.execute(OWN_RECORDS).fetchall()


def outcome_of(agent: Database, seen: str, handler: str = EDIT, **fields: Any) -> str:
    with agent.transaction(force_rollback=True):
        return str(write(agent, checked(seen, **fields), handler)["outcome"])


@pytest.mark.matrix
def test_both_triggers_leave_the_same_records(store: Database) -> None:
    for name, script in (BY_STATEMENT | BY_ROW_ONLY).items():
        if script == MERGE and store.info.server_version < 150000:
            continue
        is_by_statement, records = run_once(store, "", script)
        was_by_statement, expected = run_once(store, BY_ROW, script)
        assert (is_by_statement, was_by_statement) == (name in BY_STATEMENT, False), name

        width = 4 if name in NEWLY_NAMED else 5
        assert records and [row[:width] for row in records] == [row[:width] for row in expected], name


def test_copy_and_a_cascade_within_one_table_are_recorded(person: Database) -> None:
    totals = """SELECT min(total), count(*) FROM (SELECT sum(weight) AS total
        FROM ringfence.changes WHERE resource ~ '^note/[0-9]{3}$' GROUP BY resource) AS summed"""
    with person.cursor().copy("COPY notes (id, parent) FROM STDIN") as copy:
        for number in range(100, 700):
            copy.write_row([number, number // 10 + 90 if number >= 110 else 3])
    assert person.execute(totals).fetchone() == (1, 600)
    person.execute("DELETE FROM notes WHERE id = 3")
    assert person.execute(totals).fetchone() == (2, 600)


@pytest.mark.matrix
def test_virtual_column_rejects_no_statement(store: Database) -> None:
    if store.info.server_version < 180000:
        pytest.skip("PostgreSQL 18 has added virtual columns")
    script = f"{RAISE}; ALTER TABLE products ADD tax integer GENERATED ALWAYS AS (price / 5); {RAISE}; {EDIT}"
    assert len(run_once(store, "", script)[1]) == 801


@pytest.mark.matrix
def test_old_snapshot_hides_no_new_parent(store: Database, agent: Database) -> None:
    begin(store, "REPEATABLE READ")
    agent.execute(PARENT)
    store.execute("UPDATE goods SET price = 0")
    assert len(store.execute(OWN_RECORDS).fetchall()) == 400
    store.execute("ROLLBACK")


def test_writer_needs_no_privilege_on_the_schema(store: Database, superuser: Database) -> None:
    store.execute("GRANT ALL ON products TO pg_monitor")
    seen = version(store, "product/400")
    superuser.execute(f"SET ROLE pg_monitor; {RAISE}")
    assert version(store, "product/400") == seen + 1


def test_marked_statement_is_rejected_unless_it_changes_nothing(store: Database) -> None:
    store.execute("/*ringfence:agent*/ UPDATE products SET updated = now()")
    with pytest.raises(psycopg.DatabaseError, match=r"tried to change product/\d+ outside a guarded write"):
        store.execute(f"/*ringfence:agent*/ {RAISE}")


def test_agent_is_checked_after_a_large_statement_in_its_transaction(store: Database) -> None:
    with store.transaction():
        store.execute(RAISE)
        seen = version(store, "product/1")
        assert write(store, request(seen, "product/1"), RAISE)["outcome"] == "out_of_scope"
        assert write(store, request(seen, "product/1"), EDIT)["version"] == seen + 1


def test_write_that_is_admitted_during_a_large_statement_fails(store: Database) -> None:
    claims, expected = Jsonb(grant_for("product/1").claims), [str(version(store, "product/1"))]
    admit = f"""WITH raised AS ({RAISE} RETURNING 1)
        SELECT ringfence.begin_write(%s, 'k', 'f', 'product/1', 'put', is_protected => true,
            expected_versions => %s)
        FROM raised HAVING count(*) > 0"""
    with pytest.raises(psycopg.DatabaseError, match="protected table"), transaction(store):
        store.execute(admit, [claims, expected])


@pytest.mark.matrix
@pytest.mark.parametrize(
    "change",
    [
        "DROP TRIGGER ringfence_statement_insert ON notes",
        "ALTER TABLE notes DISABLE TRIGGER ringfence_statement_update",
    ],
)
def test_lost_statement_trigger_is_noticed_and_restored(agent: Database, change: str) -> None:
    has_triggers = "SELECT ringfence.has_triggers('notes', 1)"
    seen = version(agent)
    assert value(agent, has_triggers)
    agent.execute(change)
    assert not value(agent, has_triggers)
    assert write(agent, request(seen))["outcome"] == STALE

    agent.execute(PROTECT)
    assert value(agent, has_triggers)


def test_update_of_nearly_all_rows_leaves_one_record(store: Database, agent: Database) -> None:
    store.execute(GROW)
    seen, before, records = position(agent), version(agent, "product/1"), value(agent, RECORDS)
    store.execute(f"{RAISE}, details = CASE id WHEN 2 THEN '[]' ELSE details END WHERE id < 1195")
    assert (version(agent, "product/1"), value(agent, RECORDS)) == (before + 1, records + 2)

    for row, columns in {1: ["products.price"], 2: ["products.details", "products.price"]}.items():
        [changes] = write(agent, checked(seen), f"{RAISE} WHERE id = {row}")["changes"]
        assert [each["columns"] for each in changes["edits"]] == [columns]
    assert outcome_of(agent, seen, "INSERT INTO products VALUES (2000)") == OK
    assert outcome_of(agent, position(agent)) == OK


@pytest.mark.matrix
def test_other_large_updates_outdate_only_their_rows(store: Database, agent: Database) -> None:
    store.execute(GROW + "INSERT INTO parts SELECT generate_series(1000, 2000), 2")
    seen = position(agent)
    store.execute(f"{RAISE} WHERE id > 20")
    store.execute("UPDATE products SET price = price + (id > 20)::integer")
    store.execute("UPDATE parts SET size = 2 WHERE product > 1")
    store.execute("UPDATE products SET quantity = 0")
    assert outcome_of(agent, seen, disregards_independent=True) == OK
    assert outcome_of(agent, seen, f"{RAISE} WHERE id = 21", disregards_independent=True) == STALE

    # All rows of this table are not all resources of the family.
    store.execute("""CREATE TABLE imports (LIKE products INCLUDING ALL);
        INSERT INTO imports SELECT generate_series(2001, 3200);
        SELECT ringfence.protect('imports', 'product/{id}')""")
    seen = position(agent)
    store.execute("UPDATE imports SET price = 0")
    assert outcome_of(agent, seen) == OK


@pytest.mark.matrix
def test_key_with_a_slash_keeps_its_own_record(person: Database) -> None:
    person.execute("""CREATE TABLE books (id text PRIMARY KEY, title text);
        CREATE TABLE pages (book text, id text);
        INSERT INTO books SELECT generate_series(1, 1200); INSERT INTO books VALUES ('a/1');
        SELECT ringfence.protect('books', 'book/{id}'), ringfence.protect('pages', 'book/{book}/{id}')""")
    seen, records = version(person, "book/a/1"), value(person, RECORDS)
    person.execute("UPDATE books SET title = 'new'")
    assert (version(person, "book/a/1"), value(person, RECORDS)) == (seen + 1, records + 2)


@pytest.mark.parametrize("level", LEVELS)
def test_repeated_updates_keep_few_records_and_every_conflict(
    store: Database, agent: Database, level: str
) -> None:
    seen, before = position(agent), version(agent, "product/1")
    store.execute("UPDATE products SET details = '[]'")
    for _ in range(14):
        last_seen = position(agent)
        store.execute(f"BEGIN ISOLATION LEVEL {level}; {RAISE}; COMMIT")
    assert value(agent, RECORDS) < 400 * 8
    assert version(agent, "product/1") == before + 15

    [changes] = write(agent, checked(seen), EDIT)["changes"]
    assert [each["columns"] for each in changes["edits"]] == [["products.price"], ["products.details"]]
    assert "is_incomplete" not in changes
    assert outcome_of(agent, last_seen) == STALE
    assert outcome_of(agent, position(agent), RAISE) == OK


@pytest.mark.matrix
def test_sales_do_not_absorb_an_edit(store: Database, agent: Database) -> None:
    seen = position(agent)
    store.execute(
        "UPDATE products SET quantity = 0 WHERE id > 1; UPDATE parts SET size = 0 WHERE product = 2"
    )
    for _ in range(8):
        store.execute("UPDATE products SET quantity = quantity + 1")
    result = write(agent, checked(seen, disregards_independent=True), RAISE)
    assert result["resources"] == ["product/2"]


@pytest.mark.matrix
@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
def test_compaction_neither_waits_for_another_nor_fails(store: Database, agent: Database, level: str) -> None:
    for _ in range(2):
        store.execute(RAISE)
    before = version(agent, "product/1")
    begin(store, level)
    agent.execute("BEGIN; SELECT ringfence.merge_records(array_agg(ctid)) FROM ringfence.changes")
    if level == "REPEATABLE READ":
        agent.execute("COMMIT")
    store.execute(f"{RAISE}; COMMIT")
    agent.commit()
    assert version(agent, "product/1") == before + 1


def as_released(database: Database, setup: str = "") -> None:
    database.execute(TABLES + migrations("00[01]*") + migrations("002[0-5]*"))
    database.execute("SET CONSTRAINTS ALL IMMEDIATE;" + PROTECT + setup)


@pytest.mark.matrix
def test_upgrade_skips_a_busy_table_and_outdates_no_read(empty: Database) -> None:
    """The larger table comes first, so the time limit cannot skip it."""
    as_released(empty, "INSERT INTO comments SELECT generate_series(100, 400), 3;")
    empty.execute("INSERT INTO notes SELECT generate_series(4, 1000); ANALYZE notes, comments")
    seen, other = version(empty), version(empty, "note/3")
    with psycopg.connect(empty.info.dsn, autocommit=True) as person, person.transaction():
        person.execute("SELECT FROM comments")
        empty.execute(UPGRADE)
    assert value(empty, STATEMENT_TRIGGERS) == ["notes"]
    assert write(empty, request(seen))["outcome"] == OK
    empty.execute("UPDATE comments SET body = 'new' WHERE note_id = 3")
    assert version(empty, "note/3") == other + 301

    is_current = "SELECT ringfence.keep_protection(%s, %s, %s, '{}', '{}', '{}')"
    assert empty.execute(is_current, ["notes", "note/{id}", ["last_seen"]]).fetchone() == (True,)
    assert empty.execute(is_current, ["comments", "note/{note_id}", []]).fetchone() == (False,)


def test_recorder_of_the_previous_release_keeps_working(empty: Database) -> None:
    """A migration that runs out of time leaves it."""
    as_released(empty)
    recorder = value(empty, "SELECT pg_get_functiondef('ringfence.record_1'::regproc)")
    with psycopg.connect(empty.info.dsn, autocommit=True) as person, person.transaction():
        person.execute("SELECT FROM notes")
        empty.execute(UPGRADE)
    empty.execute(recorder)

    seen = write(empty, request(version(empty)))["version"]
    assert write(empty, request(seen), edit(2))["outcome"] == "out_of_scope"
    empty.execute(edit(1))
    assert write(empty, request(seen))["outcome"] == STALE
    assert write(empty, request(seen + 1))["outcome"] == OK


def test_upgrade_hides_no_change_under_disabled_triggers(empty: Database) -> None:
    as_released(empty)
    seen = version(empty)
    empty.execute(f"ALTER TABLE notes DISABLE TRIGGER USER; {edit(1)} ALTER TABLE notes ENABLE TRIGGER USER")
    empty.execute(UPGRADE)
    assert write(empty, request(seen))["outcome"] == STALE


@pytest.mark.matrix
def test_schema_without_public_functions_keeps_the_row_trigger(empty: Database) -> None:
    as_released(empty, "REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA ringfence FROM PUBLIC")
    empty.execute(UPGRADE)
    empty.execute(PROTECT)
    assert value(empty, STATEMENT_TRIGGERS) is None
