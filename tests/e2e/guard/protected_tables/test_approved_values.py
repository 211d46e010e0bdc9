"""An approved write changes the rows that its summary listed, and gives them the values that it showed."""

import pytest
from ringfence.guard import migrate

from guard.sql.support import migrations, value

from .inventory import HELD, PRICE, STALE, Inventory, approved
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


def unbound(summary):
    """Return the names of the values that the seal marks, for each row."""
    fields = dict(field.split("=", 1) for field in summary["seal"].split(";")[3:-1])
    marks = dict(each.split(":") for each in fields.get("unbound", "").split(",") if each)
    return [
        [item if item == "r" else row["columns"][int(item)]["name"] for item in items.split(".") if item]
        for index, row in enumerate(summary["rows"])
        for items in [marks.get(str(index), "")]
    ]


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


def test_a_foreign_key_to_a_row_that_the_write_updates_is_bound(inventory):
    handler = f"UPDATE suppliers SET cents = cents + 1; {PAY.format('supplier', 'id')}"
    chooses = "CREATE OR REPLACE VIEW choice AS SELECT {} AS id"
    inventory.database.execute(chooses.format(1))
    handler = handler.replace("suppliers WHERE is_chosen", "choice")
    assert "the column supplier of" in problem_after(inventory, handler, chooses.format(2))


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
    assert problem_after(inventory, handler, CHOOSE_OTHER) == OTHER_ROWS.format("lines")


def test_one_approved_row_does_not_stand_for_two(inventory):
    attempt = approve(inventory, "INSERT INTO payouts (account, cents) VALUES (NULL, 1), (NULL, 900)")
    twice = inventory.run(attempt, "INSERT INTO payouts (account, cents) VALUES (NULL, 900), (NULL, 900)")
    assert twice["detail"].startswith("the rows of public.payouts differ from the summary")
    assert inventory.run(attempt, "INSERT INTO payouts (account, cents) VALUES (NULL, 900)")["outcome"] == OK


def test_beyond_50_rows_no_value_is_bound(inventory):
    inventory.database.execute("INSERT INTO devices (id) SELECT generate_series(4, 51)")
    attempt = approve(inventory, "UPDATE devices SET cents = 9")
    assert inventory.run(attempt, "UPDATE devices SET cents = 8")["outcome"] == OK


@pytest.mark.parametrize("is_protected", [True, False])
def test_times_generated_keys_and_foreign_keys_to_them_are_marked_and_pass(inventory, is_protected):
    if not is_protected:
        inventory.database.execute("SELECT ringfence.unprotect('payouts')")
    handler = """
        INSERT INTO payouts (account, public_id, sent, valid)
        VALUES ('DE11', gen_random_uuid(), clock_timestamp(), tstzrange(now(), NULL));
        INSERT INTO lines (payout, label, device) VALUES (lastval(), 'fee', 1)""".replace(
        "lastval()", "currval('payouts_id_seq')"
    )
    attempt = inventory.attempt("device/**", resource="device")
    result = inventory.run(attempt, handler)

    line, payout = ["payout"], ["r", "id", "token", "public_id", "sent", "valid"]
    assert unbound(result["summary"]) == [line, payout][: 1 + is_protected]
    assert not is_protected or result["summary"]["title"] == "Create 1 row of lines and 1 payout"
    assert inventory.run(approved(attempt, result), handler)["outcome"] == OK


def test_the_new_time_of_an_update_is_marked_and_passes(inventory):
    inventory.database.execute("INSERT INTO payouts (id, sent) VALUES (1, now())")
    attempt, handler = inventory.attempt("note/**", resource="note"), "UPDATE payouts SET sent = now()"
    result = inventory.run(attempt, handler)
    assert unbound(result["summary"]) == [["sent"]]
    assert inventory.run(approved(attempt, result), handler)["outcome"] == OK


def test_many_shown_values_fit_into_the_seal(inventory):
    handler = """INSERT INTO payouts (account, cents, public_id, sent)
        SELECT n, n, gen_random_uuid(), now() FROM generate_series(1, 30) AS n"""
    attempt = approve(inventory, handler)
    assert ";rows=" in attempt["approval"]["summary"]["seal"]
    assert inventory.run(attempt, handler)["outcome"] == OK


def test_an_approval_from_before_the_upgrade_asks_once_more(empty):
    empty.execute(migrations("00[01]*") + migrations("002[0-3]*"))
    inventory = Inventory(empty)
    attempt, seen = approve(inventory, PRICE), version(empty, "device/1")
    migrate(empty)

    assert "before the service's upgrade" in inventory.run(attempt, PRICE)["detail"]
    assert version(empty, "device/1") == seen
    assert inventory.run(attempt | {"approval": None}, PRICE)["outcome"] == HELD
    assert inventory.run(approve(inventory, PRICE), PRICE)["outcome"] == OK
    assert value(empty, "SELECT cents FROM devices WHERE id = 1") == 9
