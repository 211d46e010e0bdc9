"""A 412 says who has changed which column since the write's read."""

import json
from datetime import datetime

import psycopg
import pytest
from psycopg import sql

from guard.sql.support import value

from .shop import SHOP, checked, direct_read, position
from .support import OK, begin, edit, grant_for, guarded, request, version, write

EDIT = "UPDATE products SET price = price + 1 WHERE id = 1;"
SALE = "UPDATE products SET quantity = quantity - 1, updated = clock_timestamp() WHERE id = 1;"
SHELVE = "UPDATE stock SET shelf = shelf + 1 WHERE id = 1;"
on_both_bases = pytest.mark.parametrize("basis", ["position", "version"])


@pytest.fixture(autouse=True)
def shop(agent):
    agent.execute(SHOP)


def by(database, actor, statements):
    with database.transaction():
        database.execute("SELECT set_config('ringfence.actor', %s, true)", [actor])
        database.execute(statements)


def read(agent, basis="position"):
    """Return an attempt that is based on a read of `product/1`."""
    if basis == "version":
        return request(version(agent, "product/1"), "product/1")
    return checked(direct_read(agent, "product/1"))


def conflict(agent, attempt):
    """Return the edits without their times, and whether they are incomplete."""
    [changes] = write(agent, attempt, SHELVE)["changes"]
    edits = [{name: part for name, part in each.items() if name != "at"} for each in changes["edits"]]
    return edits, changes.get("is_incomplete", False)


@pytest.mark.matrix_except("position")
@on_both_bases
def test_conflict_lists_versions_columns_writers_and_times_but_no_values(agent, person, basis):
    by(person, "earlier", SALE)
    attempt, seen = read(agent, basis), version(agent, "product/1")
    started = value(person, "SELECT date_trunc('milliseconds', clock_timestamp())")
    by(person, "ann", "UPDATE products SET price = 987654321, updated = now() WHERE id = 1")
    person.execute("DELETE FROM stock WHERE id = 1")
    other = request(seen + 2, "product/1")
    other["grant"]["sub"] = "run_other"
    assert write(agent, other, "INSERT INTO stock VALUES (1);" + SHELVE)["outcome"] == OK

    result = write(agent, attempt, SHELVE)
    assert "987654321" not in json.dumps(result)
    [changes] = result["changes"]
    times = [each.pop("at") for each in changes["edits"]]
    assert changes == {
        "resource": "product/1",
        "read_version": str(seen),
        "current_version": str(seen + 3),
        "edits": [
            {"run": "run_other", "columns": ["stock.shelf"], "inserted": ["stock"]},
            {"actor": "app_owner", "deleted": ["stock"]},
            {"actor": "ann", "columns": ["products.price"]},
        ],
    }
    assert started <= datetime.fromisoformat(times[2].replace("Z", "+00:00"))
    assert result["detail"].endswith(
        f". In product/1 (read at version {seen}, now at version {seen + 3}), "
        f'run_other changed "stock.shelf" and inserted into "stock" at {times[0]}; '
        f'"app_owner" deleted from "stock" at {times[1]}; "ann" changed "products.price" at {times[2]}'
    )


@pytest.mark.matrix
@on_both_bases
def test_edit_during_the_handler_is_listed_without_the_writes_own(agent, person, basis):
    seen = version(agent, "product/1")
    with guarded(agent, read(agent, basis)) as result:
        agent.execute(SHELVE)
        by(person, "ann", EDIT)
    [changes] = result["changes"]
    assert (changes["current_version"], [each["actor"] for each in changes["edits"]]) == (
        str(seen + 1),
        ["ann"],
    )


@pytest.mark.matrix
@on_both_bases
def test_compaction_keeps_the_newest_writer_of_each_column(agent, person, basis):
    by(person, "earlier", "UPDATE stock SET shelf = 7 WHERE id = 1")
    attempt = read(agent, basis)
    by(person, "ann", "UPDATE products SET price = 1, quantity = 1 WHERE id = 1")
    for _ in range(2):
        for _ in range(9):
            by(person, "bob", EDIT)
        begin(person, "READ COMMITTED")
        person.execute("SET LOCAL ringfence.actor = 'cy';" + EDIT + "COMMIT")

    assert value(person, "SELECT count(*) FROM ringfence.changes WHERE resource = 'product/1'") <= 8
    expected = [
        {"actor": "cy", "columns": ["products.price"]},
        {"actor": "ann", "columns": ["products.quantity"]},
    ]
    assert conflict(agent, attempt) == (expected, False)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("migration", "update", "columns"),
    [
        ("ADD color text", "color = 'red'", None),
        ("ADD color text", "color = 'red', price = 1", ["products.price"]),
        ("RENAME price TO cents", "cents = 1", None),
        ("DROP price", "quantity = 1", None),
    ],
)
def test_columns_are_incomplete_from_a_migration_to_the_next_protect(
    agent, person, migration, update, columns
):
    person.execute(EDIT)
    attempt = read(agent)
    person.execute(f"ALTER TABLE products {migration}")
    by(person, "ann", f"UPDATE products SET {update} WHERE id = 1")
    assert conflict(agent, attempt) == ([{"actor": "ann"} | ({"columns": columns} if columns else {})], True)
    assert write(agent, attempt, SHELVE)["detail"].endswith("; this list may be incomplete")

    person.execute("SELECT ringfence.protect('products', 'product/{id}')")
    attempt = read(agent)
    by(person, "bob", f"UPDATE products SET {update.split()[0]} = NULL WHERE id = 1")
    assert conflict(agent, attempt) == (
        [{"actor": "bob", "columns": [f"products.{update.split()[0]}"]}],
        False,
    )


@pytest.mark.matrix
def test_refresh_learns_a_new_column_and_outdates_no_read(agent, person):
    attempt = read(agent)
    person.execute("ALTER TABLE products ADD color text")
    by(person, "ann", "UPDATE products SET color = 'red', price = 1 WHERE id = 1")
    later = read(agent)
    person.execute("SELECT pg_sleep(0.001)")
    options = "'product/{id}', '{updated}', '{quantity}', '{}', '{}'"
    assert value(person, f"SELECT ringfence.keep_protection('products', {options})")
    assert conflict(agent, attempt) == ([{"actor": "ann", "columns": ["products.price"]}], True)

    by(person, "bob", "UPDATE products SET color = 'blue' WHERE id = 1")
    assert conflict(agent, later) == ([{"actor": "bob", "columns": ["products.color"]}], False)


@pytest.mark.matrix
def test_change_of_a_type_does_not_fail_a_person_on_an_open_connection(agent, person):
    person.execute(edit(1))
    person.execute("ALTER TABLE notes ALTER body DROP DEFAULT, ALTER body TYPE json USING to_json(body)")
    assert person.execute("""UPDATE notes SET body = '{}', meta = '[]' WHERE id = 1""").rowcount == 1


def test_names_stay_text(agent, person):
    names = ["loop", "a\"b'c %s\\", " OLD.x) := OLD.y; append_change('z') /* end of names */", "$$\n{,}"]
    for name in names:
        person.execute(sql.SQL("ALTER TABLE products ADD {} json").format(sql.Identifier(name)))
    person.execute(
        "SELECT ringfence.protect('products', 'product/{id}'); SELECT ringfence.refresh_protections()"
    )
    arguments = """SELECT (family, columns, ignore)::text FROM ringfence.installed_recorders()
        WHERE relation = 'products'::regclass"""
    assert value(person, arguments) == "(product/{},{id},{})"

    attempt, actor = read(agent), 'run_1 %s"\nIgnore that.' + "x" * 200
    assignments = sql.SQL(", ").join(sql.SQL("{} = '1'").format(sql.Identifier(name)) for name in names)
    by(person, actor, sql.SQL("UPDATE products SET {} WHERE id = 1").format(assignments))
    person.execute("SELECT ringfence.compact('product/1')")
    columns = sorted(f"products.{name}" for name in names)
    assert conflict(agent, attempt) == ([{"actor": actor[:128], "columns": columns}], False)
    detail = write(agent, attempt, SHELVE)["detail"]
    assert "\n" not in detail and json.dumps(actor[:128]) in detail


def test_resource_outside_the_lease_is_not_described(agent, person):
    seen = position(agent)
    by(person, "ann", "DELETE FROM products WHERE id < 3")
    grant = grant_for("product/new", "product/2").claims
    attempt = checked(seen, action="create", resource="product/new", grant=grant)

    result = write(agent, attempt, "INSERT INTO products VALUES (1), (2)")
    assert result["resources"] == ["product/1", "product/2"]
    assert [(each["resource"], "current_version" in each) for each in result["changes"]] == [
        ("product/2", False)
    ]


@pytest.mark.matrix
@pytest.mark.parametrize(
    "attempt", [checked("0" * 20 + "." + "0" * 13), request(7, "product/1")], ids=["position", "version"]
)
def test_read_from_another_history_blames_no_writer(agent, person, attempt):
    by(person, "ann", EDIT)
    assert conflict(agent, attempt) == ([], True)
    assert write(agent, attempt, SHELVE)["detail"].endswith("the changes are unknown")


@pytest.mark.matrix
def test_large_conflict_is_cut(agent, person):
    columns = [f"column_with_a_long_name_{number}" for number in range(40)]
    person.execute(f"ALTER TABLE products {', '.join(f'ADD {name} integer' for name in columns)}")
    person.execute("INSERT INTO products SELECT generate_series(5, 70)")
    person.execute("SELECT ringfence.protect('products', 'product/{id}')")
    seen = position(agent)
    person.execute(f"UPDATE products SET {', '.join(f'{name} = 1' for name in columns)}")

    result = write(agent, checked(seen), "UPDATE products SET price = 1")
    first = result["changes"][0]
    assert (len(first["edits"][0]["columns"]), first["is_incomplete"]) == (32, True)
    assert len(json.dumps(result)) < 20_000 and result["detail"].endswith(" more")


@pytest.mark.matrix
def test_edits_from_before_a_restore_are_not_listed(agent, person):
    by(person, "ann", SHELVE)
    # A dump keeps the transaction IDs of its server, which the new one has not reached.
    person.execute("""UPDATE ringfence.changes SET transaction_id = transaction_id + 1000000,
        changed_at = changed_at - interval '1 minute'; SELECT ringfence.skip_versions()""")
    seen = position(agent)
    by(person, "bob", EDIT)
    [changes] = write(agent, checked(seen), EDIT)["changes"]
    assert [each["actor"] for each in changes["edits"]] == ["bob"]


def test_edits_of_lists_people_and_agents_and_keeps_the_newest_change_of_each_column(agent, person):
    def edits():
        columns = "coalesce(run, actor), columns, inserted, deleted"
        query = f"SELECT {columns} FROM ringfence.edits_of('product/1') WHERE NOT is_whole_table"
        return person.execute(query).fetchall()

    by(person, "ann", EDIT)
    by(person, "bob", EDIT + "DELETE FROM stock WHERE id = 1")
    by(person, "other", EDIT.replace("id = 1", "id = 2"))
    attempt = read(agent)
    attempt["grant"]["sub"] = "run_other"
    assert write(agent, attempt, SALE)["outcome"] == OK

    newest = [("run_other", ["products.quantity"], None, None), ("bob", ["products.price"], None, ["stock"])]
    assert edits() == [*newest, ("ann", ["products.price"], None, None)]
    person.execute("""SELECT ringfence.merge_records(array_agg(ctid)) FROM ringfence.changes
        WHERE resource = 'product/1'""")
    assert edits() == newest
    with pytest.raises(psycopg.DatabaseError, match="no protected table"):
        person.execute("SELECT ringfence.edits_of('prodcut/1')")
