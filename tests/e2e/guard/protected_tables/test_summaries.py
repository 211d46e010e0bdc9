"""The content of the summary with which a dry run ends."""

import hashlib
import hmac
import json

import psycopg
import pytest

from guard.sql.support import value

from .inventory import DELETE, HELD, PRICE, Inventory, approved, counts
from .support import OK, grant_for, observe


@pytest.fixture
def inventory(agent):
    return Inventory(agent)


def test_a_price_has_its_name_and_the_values_of_shown_columns_only(inventory):
    handler = "UPDATE devices SET cents = 9, password = 'swordfish', seen = now(), sold = 1 WHERE id = 1"
    result = inventory.run(inventory.attempt("device/**", account="agent-7"), handler)

    assert result["summary"].pop("seal").isascii() and "covers" not in result
    columns = [{"name": "cents", "old": "100", "new": "9"}, {"name": "password"}, {"name": "sold"}]
    row = {"table": "public.devices", "resource": "device/1", "change": "updated", "name": "core-1"}
    assert result["summary"] == {
        "title": "Update device core-1",
        "account": "agent-7",
        "tables": [{"table": "public.devices", "inserted": 0, "updated": 1, "deleted": 0}],
        "rows": [row | {"columns": columns}],
    }


def test_no_note_has_a_value_that_is_not_shown(inventory):
    handler = f"""UPDATE devices SET password = 'swordfish'; {DELETE};
        DO $$ BEGIN RAISE NOTICE '%', (SELECT jsonb_agg(notes) FROM ringfence.row_notes AS notes); END $$"""
    notices = []
    inventory.database.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    seen = json.dumps(inventory.summary(handler)) + "".join(notices)
    assert "core-2" in notices[0] and "swordfish" not in seen and "hunter2" not in seen


def test_a_cascade_lists_its_rows(inventory):
    summary = inventory.summary(DELETE)
    assert summary["title"] == "Delete device core-1 and 48 ports"
    assert counts(summary) == {"devices": (0, 0, 1), "ports": (0, 0, 48)}
    assert [row["name"] for row in summary["rows"][:2]] == ["core-1", "eth1"]
    assert summary["rows"][1]["columns"] == [{"name": "name", "old": "eth1"}]
    assert "unprotected_tables" not in summary


@pytest.mark.matrix
@pytest.mark.parametrize("children", [60, 600])
def test_a_parent_that_is_deleted_after_its_children_is_named(inventory, children):
    inventory.database.execute(f"INSERT INTO ports (device) SELECT 1 FROM generate_series(49, {children})")
    summary = inventory.summary(f"DELETE FROM ports; {DELETE}")
    assert summary["title"] == f"Delete device core-1 and {children} ports"


@pytest.mark.matrix
def test_a_bulk_write_leads_with_the_rows_of_its_collection(inventory):
    handler = "DELETE FROM ports WHERE id = 1; DELETE FROM devices WHERE id > 1"
    summary = inventory.summary(handler, resource="device")
    assert summary["title"] == "Delete 2 devices and port eth1"
    assert [row["name"] for row in summary["rows"]] == ["core-2", "edge", "eth1"]


def test_a_cascade_into_an_unprotected_table_is_named(inventory):
    inventory.database.execute("""SELECT ringfence.unprotect('ports');
        CREATE TABLE logs (device integer REFERENCES devices ON DELETE SET NULL) PARTITION BY LIST (device);
        CREATE TABLE all_logs PARTITION OF logs DEFAULT; INSERT INTO logs VALUES (1)""")
    assert inventory.run(inventory.attempt("device/**"), DELETE)["outcome"] == "action_not_permitted"

    inventory.database.execute("SELECT ringfence.exclude('logs'), ringfence.exclude('ports')")
    summary = inventory.summary(DELETE)
    assert summary["title"] == "Delete device core-1, and possibly rows in 2 unprotected tables"
    assert summary["unprotected_tables"] == ["public.logs", "public.ports"]


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("handler", "tables"),
    [
        ("TRUNCATE audit", ["public.audit"]),
        ("SELECT FROM audit FOR UPDATE; CREATE TEMP TABLE own ON COMMIT DROP AS SELECT 1", None),
        ("SAVEPOINT own; INSERT INTO audit VALUES ('a'); ROLLBACK TO own", None),
    ],
)
def test_only_a_table_that_may_change_is_named(inventory, handler, tables):
    inventory.database.execute("SELECT ringfence.exclude('audit')")
    assert inventory.summary(f"{PRICE}; {handler}").get("unprotected_tables") == tables


@pytest.mark.matrix
def test_a_table_whose_trigger_is_disabled_counts_as_unprotected(inventory):
    inventory.database.execute("ALTER TABLE ports DISABLE TRIGGER ringfence_record")
    assert inventory.summary(DELETE)["unprotected_tables"] == ["public.ports"]


@pytest.mark.matrix
def test_set_null_is_an_update(inventory):
    inventory.database.execute("""
        CREATE TABLE cables (id integer PRIMARY KEY, port integer REFERENCES ports ON DELETE SET NULL);
        INSERT INTO cables VALUES (7, 1);
        SELECT ringfence.protect('cables', 'port/cable/{id}', show => '{id, port}')""")
    summary = inventory.summary(DELETE)
    assert summary["title"] == "Delete device core-1 and 48 ports, and update cable 7"
    [cable] = (row for row in summary["rows"] if row["table"] == "public.cables")
    assert cable["columns"] == [{"name": "port", "old": "1", "new": None}]


@pytest.mark.matrix
def test_each_row_has_its_net_effect(inventory):
    summary = inventory.summary(f"""
        {PRICE}; UPDATE devices SET seen = now(); UPDATE devices SET cents = 8, name = 'a' WHERE id = 1;
        UPDATE devices SET name = 'core-1' WHERE id = 1;
        INSERT INTO devices (name) VALUES ('b'), ('gone'); UPDATE devices SET name = 'new' WHERE name = 'b';
        DELETE FROM devices WHERE name = 'gone';
        UPDATE ports SET name = 'renamed' WHERE id = 1; DELETE FROM ports WHERE id = 1;
        SAVEPOINT own; DELETE FROM ports; ROLLBACK TO own""")
    assert summary["title"] == "Update device core-1, delete port eth1, and create device new"
    assert [(row["change"], row["columns"]) for row in summary["rows"]] == [
        ("updated", [{"name": "cents", "old": "100", "new": "8"}]),
        ("inserted", [{"name": "name", "new": "new"}, {"name": "cents", "new": "100"}]),
        ("deleted", [{"name": "name", "old": "eth1"}]),
    ]


@pytest.mark.matrix
def test_a_trigger_that_changes_a_new_row_before_it_is_noted(inventory):
    inventory.database.execute("""
        CREATE FUNCTION rename() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            UPDATE ports SET name = upper(name) WHERE id = NEW.id; RETURN NULL; END $$;
        CREATE TRIGGER early AFTER INSERT ON ports FOR EACH ROW EXECUTE FUNCTION rename()""")
    summary = inventory.summary("INSERT INTO ports (name) VALUES ('eth')")
    assert (summary["title"], counts(summary)) == ("Create port ETH", {"ports": (1, 0, 0)})


@pytest.mark.matrix
def test_equal_rows_without_a_primary_key_are_told_apart(inventory):
    inventory.database.execute("""CREATE TABLE tags (device integer, tag json);
        INSERT INTO tags VALUES (1, '1'), (1, '1'); SELECT ringfence.protect('tags', 'device/{device}')""")
    summary = inventory.summary("UPDATE tags SET tag = '2'; UPDATE tags SET tag = '3'")
    assert (summary["title"], counts(summary)) == ("Update 2 rows of tags", {"tags": (0, 2, 0)})
    assert [row["columns"] for row in summary["rows"]] == [[{"name": "tag"}]] * 2


@pytest.mark.matrix
def test_partitions_count_as_their_table(inventory):
    inventory.database.execute("""
        CREATE TABLE events (device integer, kind integer, label text) PARTITION BY LIST (kind);
        CREATE TABLE first_events PARTITION OF events FOR VALUES IN (1);
        SELECT ringfence.protect('events', 'device/{device}', show => '{label}');
        CREATE TABLE second_events (label text, kind integer, device integer);
        ALTER TABLE events ATTACH PARTITION second_events FOR VALUES IN (2);
        INSERT INTO events VALUES (1, 1, 'a'), (1, 2, 'b')""")
    observe(inventory.database, grant_for("device/**", "port/**", "note/**"))
    summary = inventory.summary("UPDATE events SET label = label || '!'")
    assert counts(summary) == {"events": (0, 2, 0)} and "unprotected_tables" not in summary
    assert [row["columns"] for row in summary["rows"]] == [
        [{"name": "label", "old": label, "new": f"{label}!"}] for label in "ab"
    ]
    assert counts(inventory.summary("UPDATE events SET kind = 2")) == {"events": (1, 0, 1)}


@pytest.mark.matrix
def test_beyond_50_rows_or_16_kib_there_are_only_counts(inventory):
    assert len(inventory.summary(f"{DELETE} OR id = 2")["rows"]) == 50
    summary = inventory.summary("DELETE FROM devices")
    assert "rows" not in summary and summary["title"] == "Delete 3 devices and 48 ports"

    summary = inventory.summary("UPDATE ports SET name = repeat('é', 200)")
    assert "rows" not in summary and counts(summary) == {"ports": (0, 48, 0)}


def test_any_text_is_cut_and_sealed_as_the_cluster_hashes_it(inventory):
    name = 'a\n"\\\x01\x7f\u2028é😀' + "x" * 300
    inventory.database.execute("UPDATE devices SET name = %s WHERE id = 1", [name])
    attempt = inventory.attempt("device/**")
    result = inventory.run(attempt, DELETE)

    row, title = result["summary"]["rows"][0], result["summary"]["title"]
    assert row["name"] == name[:256]
    assert row["columns"][0] == {"name": "name", "old": name[:256], "truncated": True}
    assert title.isprintable() and title.endswith("x... and 48 ports")
    assert inventory.run(approved(attempt, result), DELETE)["outcome"] == OK


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("noun", "titles"),
    [
        ("address", ["Delete address a", "Delete address 2", "Create 1 address", "Delete 2 addresses"]),
        ("ip_entry", ["Delete ip entry a", "Delete ip entry 2", "Create 1 ip entry", "Delete 2 ip entries"]),
        ("fans", ["Delete a in fans", "Delete row 2 of fans", "Create 1 row of fans", "Delete 2 fans"]),
    ],
)
def test_a_title_takes_its_noun_from_the_template(inventory, noun, titles):
    inventory.database.execute(f"""CREATE TABLE items (id integer PRIMARY KEY, name text);
        INSERT INTO items VALUES (1, 'a'), (2, NULL);
        SELECT ringfence.protect('items', 'port/{noun}/{{id}}', show => '{{name}}')""")
    delete = "DELETE FROM items"
    handlers = [f"{delete} WHERE id = 1", f"{delete} WHERE id = 2", "INSERT INTO items VALUES (3)", delete]
    assert [inventory.summary(handler)["title"] for handler in handlers] == titles


def test_a_plural_in_us_stays_as_it_is(agent):
    counted = "SELECT array_agg(ringfence.count_of(2, noun)) FROM unnest('{skus, status}'::text[]) AS noun"
    assert value(agent, counted) == ["2 skus", "2 statuses"]


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("action", "handler", "title"),
    [
        ("delete", PRICE, "Delete: update device core-1"),
        ("send-newsletter.post", "SELECT 1", "Send newsletter: change no protected row"),
        ("patch", PRICE, "Update device core-1"),
        ("create", "INSERT INTO devices (name) VALUES ('a')", "Create device a"),
        ("ports._.delete", "DELETE FROM ports WHERE id = 1", "Delete port eth1"),
    ],
)
def test_a_title_leads_with_an_action_that_its_rows_would_hide(inventory, action, handler, title):
    assert inventory.run(inventory.attempt("device/**", action=action), handler)["summary"]["title"] == title


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("rows", "columns"), [(51, "cents, name"), (501, "cents, name and possibly other columns")]
)
def test_a_title_names_the_columns_of_rows_that_are_not_listed(inventory, rows, columns):
    inventory.database.execute(f"INSERT INTO devices (id) SELECT generate_series(4, {rows})")
    summary = inventory.summary("UPDATE devices SET cents = 9, name = nullif(name, 'edge')")
    assert summary["title"] == f"Update {rows} devices ({columns})"


@pytest.mark.matrix
def test_a_write_without_protected_rows_says_so(inventory):
    summary = inventory.summary("INSERT INTO audit VALUES ('a')")
    assert summary["title"] == "Change no protected row, but possibly rows in 1 unprotected table"
    assert (summary["tables"], summary["rows"]) == ([], [])


@pytest.mark.matrix
def test_deferred_triggers_and_constraints_run_before_the_summary(inventory):
    inventory.database.execute("""
        CREATE FUNCTION log() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO audit VALUES ('a'); RETURN NULL; END $$;
        CREATE FUNCTION unplug() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            DELETE FROM ports WHERE id = 1; RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER log AFTER UPDATE ON devices INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION log();
        CREATE CONSTRAINT TRIGGER unplug AFTER INSERT ON audit INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION unplug()""")
    attempt = inventory.attempt("port/**")
    result = inventory.run(attempt, PRICE)
    assert (result["outcome"], result["covers"]) == (HELD, ["port/1"])
    assert result["summary"]["unprotected_tables"] == ["public.audit"]

    with pytest.raises(psycopg.errors.ForeignKeyViolation):
        inventory.run(attempt, f"{PRICE}; UPDATE comments SET note_id = 9 WHERE id = 11")
    assert inventory.run(approved(attempt, result), PRICE)["outcome"] == OK


@pytest.mark.matrix
@pytest.mark.parametrize("size", [100, pytest.param(10_000, marks=pytest.mark.long)])
def test_a_bulk_write_reads_entries_in_proportion_to_its_rows(inventory, size):
    entries_so_far = """SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class
        WHERE relnamespace = 'ringfence'::regnamespace"""
    database, entries = inventory.database, []
    for rows in (size, 10 * size):
        handler = f"""INSERT INTO ports (device) SELECT 2 FROM generate_series(1, {rows});
            UPDATE ports SET name = 'a' WHERE device = 2"""
        with database.transaction(force_rollback=True):
            before = value(database, entries_so_far)
            result = inventory.run(inventory.attempt("port/**"), handler)
            entries.append(value(database, entries_so_far) - before)
        assert (counts(result["summary"]), result["covers"]) == ({"ports": (rows, 0, 0)}, ["port/**"])
    assert entries[1] < 15 * entries[0]


def test_hmac_is_that_of_rfc_2104(agent):
    for key in (b"k", bytes(range(32)), b"\xff" * 64):
        [(mac,)] = agent.execute("SELECT ringfence.hmac(%s, %s)", [key, b"message"])
        assert mac == hmac.digest(key, b"message", hashlib.sha256)
