"""An approved write changes the rows that its summary listed, and writes the values of its dry run."""

import json

import pytest
from ringfence.guard import migrate

from guard.sql.support import migrations, value

from .inventory import DELETE, HELD, PRICE, STALE, Inventory, approved
from .support import OK, version

SHOP = """
    CREATE TABLE suppliers (id integer PRIMARY KEY, account text, cents integer, is_chosen boolean);
    INSERT INTO suppliers VALUES (1, 'DE11', 49000, true), (2, 'FR22', 10, false);
    CREATE TABLE payouts (id serial PRIMARY KEY, account text UNIQUE DEFAULT '', cents integer,
        supplier integer REFERENCES suppliers, token uuid DEFAULT gen_random_uuid(), public_id uuid UNIQUE,
        sent timestamptz, valid tstzrange);
    CREATE TABLE lines (id serial PRIMARY KEY, payout integer REFERENCES payouts, label text,
        device integer REFERENCES devices);
    SELECT ringfence.protect('suppliers', 'note/supplier/{id}');
    SELECT ringfence.protect('payouts', 'note/payout/{id}',
        show => '{id, account, cents, supplier, token, public_id, sent, valid}');
    SELECT ringfence.protect('lines', 'device/{device}', show => '{label, payout}')"""
PAY = "INSERT INTO payouts ({0}) SELECT {1} FROM suppliers WHERE is_chosen"
CHOOSE_OTHER = "UPDATE suppliers SET is_chosen = NOT is_chosen"
CHOSEN = "(SELECT id FROM suppliers WHERE is_chosen)"
DIFFERS = "the column {} of public.payouts differs from the summary"
OTHER_ROWS = "the write changes other rows of public.{} than its summary"


@pytest.fixture
def inventory(agent):
    inventory = Inventory(agent)
    agent.execute(SHOP)
    return inventory


def approve(inventory, handler):
    return inventory.approve(inventory.attempt("device/**", resource="device"), handler)


def problem_after(inventory, handler, edit):
    """Return what the approved write is rejected for after an edit. A new approval must let it pass."""
    attempt = approve(inventory, handler)
    inventory.database.execute(edit)
    result = inventory.run(attempt, handler)
    assert result["outcome"] == STALE and "show" not in result["detail"], result

    assert inventory.run(approve(inventory, handler), handler)["outcome"] == OK
    return result["detail"].partition(", so the write needs a new approval")[0]


def fields_of(summary):
    return dict(field.split("=", 1) for field in summary["seal"].split(";")[3:-1])


def unbound(summary):
    """Return the names of the values that the seal marks, for each row."""
    marks = dict(each.split(":") for each in fields_of(summary).get("unbound", "").split(",") if each)
    return [
        [item if item == "r" else row["columns"][int(item)]["name"] for item in items.split(".") if item]
        for index, row in enumerate(summary["rows"])
        for items in [marks.get(str(index), "")]
    ]


@pytest.mark.matrix_except("unique account")
@pytest.mark.parametrize(
    ("handler", "edit", "column"),
    [
        (
            PAY.format("account", "account"),
            "UPDATE suppliers SET account = 'GB99'",
            "account of public.payouts",
        ),
        (
            PAY.format("account", "repeat('é', 300) || account"),
            "UPDATE suppliers SET account = 'GB99'",
            "account of public.payouts",
        ),
        (PAY.format("cents", "cents"), "UPDATE suppliers SET cents = 490000", "cents of public.payouts"),
        (PAY.format("supplier", "id"), CHOOSE_OTHER, "supplier of public.payouts"),
        (PAY.format("sent", "CASE id WHEN 2 THEN now() END"), CHOOSE_OTHER, "sent of public.payouts"),
        (f"UPDATE devices SET cents = {CHOSEN} WHERE id = 1", CHOOSE_OTHER, "cents of public.devices"),
        (
            f"UPDATE devices SET cents = 9, password = CASE {CHOSEN} WHEN 1 THEN password END WHERE id = 1",
            CHOOSE_OTHER,
            "password of public.devices",
        ),
    ],
    ids=[
        "unique account",
        "end of a long text",
        "price",
        "foreign key",
        "null time",
        "update",
        "hidden column",
    ],
)
def test_a_value_from_another_row_is_bound(inventory, handler, edit, column):
    assert problem_after(inventory, handler, edit) == f"the column {column} differs from the summary"


@pytest.mark.matrix
def test_a_foreign_key_to_a_row_that_the_write_updates_is_bound(inventory):
    handler = f"UPDATE suppliers SET cents = cents + 1; {PAY.format('supplier', 'id')}"
    chooses = "CREATE OR REPLACE VIEW choice AS SELECT {} AS id"
    inventory.database.execute(chooses.format(1))
    handler = handler.replace("suppliers WHERE is_chosen", "choice")
    assert "the column supplier of" in problem_after(inventory, handler, chooses.format(2))


@pytest.mark.matrix_except("parts-2")
@pytest.mark.parametrize("rows", [2, 70])
@pytest.mark.parametrize(
    ("table", "fill", "change"),
    [("devices", "(id) SELECT n", "cents = 9"), ("lines", "(id, device) SELECT n, 1", "label = 'a'")],
    ids=["resources", "parts"],
)
def test_the_rows_that_match_a_filter_are_bound(inventory, table, fill, change, rows):
    inventory.database.execute(f"INSERT INTO {table} {fill} FROM generate_series(10, {9 + 2 * rows}) AS n")
    handler = f"UPDATE {table} SET {change} WHERE id >= 10 AND id % 2 + 1 = {CHOSEN}"
    assert problem_after(inventory, handler, CHOOSE_OTHER) == OTHER_ROWS.format(table)


def test_the_resource_that_gains_a_part_is_bound(inventory):
    handler = f"INSERT INTO lines (device) VALUES ({CHOSEN})"
    assert "the column device of public.lines" in problem_after(inventory, handler, CHOOSE_OTHER)


def test_one_approved_row_does_not_stand_for_two(inventory):
    insert = "INSERT INTO payouts (account, cents) VALUES (NULL, {}), (NULL, {})"
    attempt = approve(inventory, insert.format(1, 900))
    assert inventory.run(attempt, insert.format(900, 900))["detail"].startswith(DIFFERS.format("cents"))
    assert inventory.run(attempt, insert.format(900, 1))["outcome"] == OK


@pytest.mark.matrix_except("51")
@pytest.mark.parametrize("rows", [51, 501])
def test_values_are_bound_in_any_number_of_rows(inventory, rows):
    inventory.database.execute(f"INSERT INTO devices (id) SELECT generate_series(4, {rows})")
    handler = f"UPDATE devices SET cents = CASE id WHEN {rows} THEN {CHOSEN} ELSE 9 END"
    assert "the column cents of" in problem_after(inventory, handler, CHOOSE_OTHER)


@pytest.mark.matrix_except("text-account")
@pytest.mark.parametrize(
    ("definition", "copied"),
    [
        ("text", "account"),
        ("integer DEFAULT usual_fee()", "cents"),
        ("date", "current_date + id"),
        ("uuid", "md5(account)::uuid"),
        ("json", r"""format('["\u0000", "(,", %s]', id)::json"""),
        ("text", "CASE id WHEN 1 THEN '' END"),
    ],
)
def test_a_column_that_is_not_shown_is_bound(inventory, definition, copied):
    inventory.database.execute(f"""CREATE FUNCTION usual_fee() RETURNS integer LANGUAGE sql AS 'SELECT 500';
        ALTER TABLE payouts DROP valid, ADD hidden {definition}, ADD last text DEFAULT 'a'""")
    handler = PAY.format("account, hidden", f"NULL, {copied}")
    assert problem_after(inventory, handler, CHOOSE_OTHER) == DIFFERS.format("hidden")


def test_new_rows_cannot_exchange_their_children(inventory):
    def pay(*payouts):
        return ";".join(
            f"""INSERT INTO payouts (account) VALUES ('{account}');
            INSERT INTO lines (payout, label, device) VALUES (currval('payouts_id_seq'), '{label}', 1)"""
            for account, label in payouts
        )

    attempt = approve(inventory, pay(("a", 5), ("b", 5000), ("c", 5)))
    assert inventory.run(attempt, pay(("a", 5000), ("b", 5), ("c", 5)))["outcome"] == STALE
    assert inventory.run(attempt, pay(("c", 5), ("b", 5000), ("a", 5)))["outcome"] == OK


@pytest.mark.matrix
def test_a_new_key_passes_through_composite_keys_and_updates(inventory):
    inventory.database.execute("""
        CREATE TABLE orders (tenant integer, id serial, PRIMARY KEY (tenant, id));
        CREATE TABLE bills (tenant integer, id bigint PRIMARY KEY,
            FOREIGN KEY (tenant, id) REFERENCES orders);
        ALTER TABLE devices ADD bill integer REFERENCES bills;
        SELECT ringfence.protect('orders', 'note/order/{id}', show => '{tenant, id}');
        SELECT ringfence.protect('bills', 'note/bill/{id}', show => '{tenant, id}')""")
    handler = """INSERT INTO orders VALUES (7); INSERT INTO bills VALUES (7, currval('orders_id_seq'));
        UPDATE devices SET bill = currval('orders_id_seq') WHERE id = 1"""
    attempt = inventory.attempt("device/**", resource="device")
    result = inventory.run(attempt, handler)
    assert unbound(result["summary"]) == [["bill"], ["r", "id"], ["r", "id"]]
    assert inventory.run(approved(attempt, result), handler)["outcome"] == OK


def test_timestamps_generated_keys_and_foreign_keys_to_them_are_marked_and_pass(inventory):
    inventory.database.execute("""ALTER TABLE payouts ADD number text DEFAULT 'P-' || nextval('lines_id_seq'),
        ADD next integer GENERATED ALWAYS AS (id + 1) STORED""")
    handler = """
        INSERT INTO payouts (account, public_id, sent, valid)
        VALUES ('DE11', gen_random_uuid(), clock_timestamp(), tstzrange(now(), NULL));
        INSERT INTO lines (payout, label, device) VALUES (currval('payouts_id_seq'), 'fee', 1)"""
    attempt = inventory.attempt("device/**", resource="device")
    result = inventory.run(attempt, handler)

    assert unbound(result["summary"]) == [["payout"], ["r", "id", "token", "public_id", "sent", "valid"]]
    assert result["summary"]["title"] == "Create 1 row of lines and 1 payout"
    assert inventory.run(approved(attempt, result), handler)["outcome"] == OK


def test_a_random_value_passes_once_it_is_listed_as_generated(inventory):
    database, handler = inventory.database, "INSERT INTO payouts (account) VALUES (random())"
    detail = inventory.run(approve(inventory, handler), handler)["detail"]
    assert detail.startswith(DIFFERS.format("account")) and "`generated`" in detail

    database.execute("""SELECT ringfence.protect('payouts', 'note/payout/{id}',
        show => '{account, cents}', generated => '{account}'); SELECT ringfence.refresh_protections()""")
    attempt = inventory.attempt("device/**", resource="device")
    result = inventory.run(attempt, handler)
    assert unbound(result["summary"]) == [["r", "account"]]
    assert inventory.run(approved(attempt, result), handler)["outcome"] == OK


@pytest.mark.matrix
def test_two_failures_for_a_column_end_the_requests_until_it_is_listed_or_a_day_has_passed(inventory):
    database, handler = inventory.database, "INSERT INTO payouts (account) VALUES (random())"

    def fail(handler=handler):
        attempt = approve(inventory, handler)
        assert inventory.run(attempt, handler)["columns"]

    def ask(**fields):
        return inventory.run(inventory.attempt("device/**", resource="device") | fields, handler)["outcome"]

    # A success starts the count again, and another column has its own.
    fail()
    assert inventory.run(approve(inventory, PRICE), PRICE)["outcome"] == OK
    fail("INSERT INTO payouts (cents) VALUES (random() * 1e9)")
    fail()
    assert ask() == HELD

    fail()
    assert (ask(), ask(fingerprint="sha256:other")) == ("action_not_permitted", HELD)
    with database.transaction(force_rollback=True):
        database.execute("UPDATE ringfence.failed_approvals SET until_unix_ms = until_unix_ms - 86400000")
        assert ask() == HELD
    database.execute("SELECT ringfence.protect('payouts', 'note/payout/{id}', generated => '{account}')")
    assert ask() == HELD


def test_a_later_change_of_the_table_does_not_free_a_value(inventory):
    edit = f"ALTER TABLE payouts ALTER cents SET DEFAULT nextval('lines_id_seq'); {CHOOSE_OTHER}"
    handler = PAY.format("cents", "cents")
    assert problem_after(inventory, handler, edit) == DIFFERS.format("cents")


def test_two_seals_do_not_reveal_that_their_values_are_equal(inventory):
    first, second = (fields_of(inventory.summary(PRICE)) for _ in range(2))
    assert first["values"] != second["values"] and first["hints"] != second["hints"]


@pytest.mark.matrix
def test_the_covers_and_the_seal_of_50_rows_fit_into_a_header(inventory):
    inventory.database.execute("""
        CREATE TABLE files (id text PRIMARY KEY, device integer REFERENCES devices ON DELETE CASCADE);
        INSERT INTO files SELECT repeat(md5(n::text), 3), 1 FROM generate_series(1, 49) AS n;
        DELETE FROM ports; SELECT ringfence.protect('files', 'note/file/{id}', show => '{id}')""")
    attempt = inventory.approve(inventory.attempt("note/**"), DELETE)
    assert attempt["approval"]["covers"] == ["note/file/**"] and len(json.dumps(attempt["approval"])) < 2048
    assert inventory.run(attempt, DELETE)["outcome"] == OK


@pytest.mark.matrix
def test_the_new_time_of_an_update_is_marked_and_passes(inventory):
    inventory.database.execute("INSERT INTO payouts (id, sent) VALUES (1, now())")
    attempt, handler = inventory.attempt("note/**", resource="note"), "UPDATE payouts SET sent = now()"
    result = inventory.run(attempt, handler)
    assert unbound(result["summary"]) == [["sent"]]
    assert inventory.run(approved(attempt, result), handler)["outcome"] == OK


@pytest.mark.matrix
def test_many_shown_values_fit_into_the_seal(inventory):
    handler = """INSERT INTO payouts (account, cents, public_id, sent)
        SELECT n, n, gen_random_uuid(), now() FROM generate_series(1, 30) AS n"""
    attempt = approve(inventory, handler)
    assert ";unbound=" in attempt["approval"]["summary"]["seal"]
    assert inventory.run(attempt, handler)["outcome"] == OK


@pytest.mark.matrix_except("24")
@pytest.mark.parametrize("last", [23, 24])
def test_an_approval_from_before_the_upgrade_asks_once_more(empty, last):
    empty.execute(migrations("00[01]*") + migrations(f"002[0-{last - 20}]*"))
    inventory = Inventory(empty)
    # The connection keeps these plans through the migration.
    empty.execute("SET plan_cache_mode = force_generic_plan")
    attempt, seen = approve(inventory, PRICE), version(empty, "device/1")
    migrate(empty)

    # The migration begins a new epoch, so the position in the seal no longer counts.
    result = inventory.run(attempt, PRICE)
    assert result["outcome"] == STALE and "needs a new approval" in result["detail"]
    assert version(empty, "device/1") == seen
    assert inventory.run(attempt | {"approval": None}, PRICE)["outcome"] == HELD
    assert inventory.run(approve(inventory, PRICE), PRICE)["outcome"] == OK
    assert value(empty, "SELECT cents FROM devices WHERE id = 1") == 9
