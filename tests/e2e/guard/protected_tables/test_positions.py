"""Every resource that a write touches is checked against the position from which its caller has read it."""

import pytest
from psycopg import DatabaseError
from psycopg.types.json import Jsonb

from guard.sql.support import migrations, value

from .shop import SHOP, STALE, UNREAD, checked, position
from .support import (
    MAINTAIN,
    OK,
    admit,
    begin,
    grant_for,
    guarded,
    observe,
    transaction,
    version,
    write,
)

EDIT = "UPDATE products SET price = price + 1 WHERE id = 1;"
SALE = "UPDATE products SET quantity = quantity - 1, updated = clock_timestamp() WHERE id = 1;"
SHELVE = "UPDATE stock SET shelf = shelf + 1 WHERE id = 1;"
DELETE = "DELETE FROM products WHERE id = 1;"
CREATE = "INSERT INTO products VALUES (9); INSERT INTO stock VALUES (9);"
WRITER = "writer=" + "a" * 32
on_both_routes = pytest.mark.parametrize("resource", ["product", "product/1"])


@pytest.fixture(autouse=True)
def seen(agent):
    agent.execute(SHOP)
    return position(agent)


def outcome(agent, handler, *items, **fields):
    return write(agent, checked(*items, **fields), handler)["outcome"]


@pytest.mark.matrix_except("nested", "same value", "cascade")
@pytest.mark.parametrize(
    ("change", "handler", "conflicts"),
    [
        (SHELVE, EDIT, ["product/1"]),
        (SALE, "UPDATE products SET quantity = 4 WHERE id = 1", ["product/1"]),
        ("UPDATE stock SET shelf = 1 WHERE id > 2", "DELETE FROM products", ["product/3", "product/4"]),
        ("INSERT INTO offers VALUES (7, 1)", DELETE, ["offer/7"]),
        (DELETE, "INSERT INTO products VALUES (1)", ["product/1"]),
        (DELETE, "DELETE FROM stock; UPDATE products SET id = 1 WHERE id = 2", ["product/1"]),
        ("TRUNCATE stock", EDIT + CREATE, ["product/1"]),
    ],
    ids=["nested", "same value", "bulk", "cascade", "recreate", "rename", "truncate"],
)
def test_unseen_change_conflicts_until_it_is_read_directly(agent, person, seen, change, handler, conflicts):
    person.execute(change)
    result = write(agent, checked(seen, position(agent)), handler)
    assert (result["sqlstate"], result["resources"]) == ("RF412", conflicts)

    assert outcome(agent, handler, seen, *(f"{each}={position(agent)}" for each in conflicts)) == OK


def test_truncation_conflicts_with_a_resource_that_it_may_have_deleted(agent, person):
    person.execute(CREATE)
    seen = position(agent)
    person.execute("TRUNCATE products CASCADE")
    assert outcome(agent, CREATE, seen) == STALE
    assert outcome(agent, CREATE, seen, f"product/9={position(agent)}") == OK


def test_changes_elsewhere_do_not_conflict(agent, person, seen):
    person.execute("UPDATE products SET price = 1 WHERE id = 2; UPDATE products SET updated = now()")
    assert outcome(agent, EDIT, seen) == OK


@pytest.mark.matrix
def test_direct_read_is_also_the_position_of_other_resources(agent, person, seen):
    assert outcome(agent, EDIT, f"product/2={seen}") == OK
    assert outcome(agent, EDIT, f"product/2={seen}") == STALE
    assert outcome(agent, EDIT, f"product/1={seen}", f"product/1={position(agent)}") == STALE


@pytest.mark.matrix_except("product")
@on_both_routes
def test_change_during_the_handler_conflicts(agent, person, seen, resource):
    with guarded(agent, checked(seen, resource=resource)) as result:
        agent.execute(EDIT)
        person.execute(SHELVE)
    assert result["outcome"] == STALE


def test_two_agents_in_different_rows_of_one_resource_take_turns(agent, person, seen):
    observe(agent, grant_for("product/**", "offer/**"))
    with agent.transaction():
        assert outcome(agent, EDIT, seen) == OK
        assert outcome(person, SHELVE, seen, resource="offer") == "busy"
    assert outcome(person, SHELVE, seen, resource="offer") == STALE


@pytest.mark.matrix_except("0")
@pytest.mark.parametrize("older", [0, 9])
def test_transaction_in_progress_at_the_read_is_unseen(agent, person, connect, seen, older):
    for _ in range(older):
        connect().execute("BEGIN; SELECT txid_current()")
    person.execute("BEGIN;" + EDIT)
    agent.execute("SELECT txid_current()")
    during = position(agent)
    person.execute("COMMIT")

    assert seen <= during <= position(agent) and 1 <= during.count("-") <= 8
    assert outcome(agent, EDIT, during) == STALE


@pytest.mark.matrix
def test_long_transaction_hides_no_later_change(agent, person):
    person.execute("BEGIN; SELECT txid_current()")
    agent.execute(EDIT)
    assert outcome(agent, EDIT, position(agent)) == OK


def test_write_without_a_position_can_only_create(agent):
    upsert = "INSERT INTO products VALUES (1) ON CONFLICT (id) DO UPDATE SET price = 10"
    for handler in (EDIT, upsert, DELETE + "INSERT INTO products VALUES (1)"):
        assert write(agent, checked(WRITER), handler)["sqlstate"] == "RF428"
    assert outcome(agent, CREATE + "UPDATE products SET price = 1 WHERE id = 9") == OK


@pytest.mark.matrix
def test_deferred_trigger_is_checked(agent, person, seen):
    person.execute("""CREATE FUNCTION shelve() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN UPDATE stock SET shelf = 7 WHERE id = NEW.product; RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER shelve AFTER INSERT ON offers INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION shelve()""")
    person.execute(EDIT)
    assert outcome(agent, "INSERT INTO offers VALUES (1, 1)", seen) == STALE
    assert outcome(agent, CREATE + "INSERT INTO offers VALUES (1, 9)") == OK


def test_response_names_the_writer_and_never_advances(agent, person, seen):
    def response_to(*items, **fields):
        with agent.transaction(force_rollback=True):
            return admit(agent, checked(*items, **fields)).verdict["position"]

    person.execute(EDIT)
    direct = f"product/1={position(agent)}"
    assert response_to(position(agent), seen, direct, WRITER) == f"{seen},{WRITER}"
    assert response_to(seen, direct, WRITER, resource="product/1") == f"{seen},{direct},{WRITER}"
    assert response_to(seen, WRITER, compare=False, check_positions=False) == f"{seen},{WRITER}"
    assert response_to() > seen and response_to(seen) != response_to(seen)


@pytest.mark.matrix
@on_both_routes
def test_own_changes_do_not_conflict_although_each_write_compacts(agent, seen, resource):
    assert outcome(agent, EDIT, WRITER, check_positions=False) == OK
    for _ in range(18):
        begin(agent, "READ COMMITTED")
        assert outcome(agent, EDIT, seen, WRITER, resource=resource) == OK
        agent.execute("COMMIT")
    assert outcome(agent, EDIT, seen, WRITER.replace("a", "b"), resource=resource) == STALE


def test_compaction_keeps_a_conflict_and_makes_none(agent, person, seen):
    person.execute(EDIT * 9 + SALE * 9)
    later = position(agent)
    with agent.transaction(force_rollback=True):
        agent.execute(MAINTAIN)
        assert outcome(agent, EDIT, seen) == STALE

    begin(person, "READ COMMITTED", compacts=False)
    person.execute(SALE + MAINTAIN + "COMMIT")
    assert value(agent, "SELECT count(*) FROM ringfence.changes WHERE resource = 'product/1'") == 2
    assert outcome(agent, EDIT, seen, disregards_independent=True) == STALE
    assert outcome(agent, EDIT, later) == STALE
    assert outcome(agent, EDIT, later, disregards_independent=True) == OK


def test_foreign_position_conflicts_with_every_row_and_record(agent, person, empty):
    person.execute("DELETE FROM products WHERE id = 2")
    empty.execute(migrations())
    restored = position(agent)
    person.execute("SELECT ringfence.skip_versions(); UPDATE ringfence.history SET version_floor = 0")
    present = position(agent)
    assert restored[:20] < present[:20]

    for foreign in (restored, position(empty), present[:21] + "f" * 13):
        result = write(agent, checked(foreign), EDIT + CREATE + "INSERT INTO products VALUES (2)")
        assert result["resources"] == ["product/1", "product/2"]
    assert outcome(agent, EDIT, present, restored) == STALE
    assert outcome(agent, EDIT + CREATE, restored, f"product/1={present}") == OK


def elsewhere(own):
    """Return an older position of another database."""
    return f"80000000000{int(own[11:15], 16) ^ 1:04x}00000.{1:013}"


def test_each_database_picks_its_own_positions(agent, person, seen):
    other = elsewhere(seen)
    assert outcome(agent, EDIT, other, seen, f"product/1={other}", WRITER) == OK
    assert outcome(agent, EDIT, f"product/1={other}", f"product/2={position(agent)}") == OK

    result = write(agent, checked(other, seen, WRITER), EDIT)
    assert result["detail"].startswith("product/1 changed after the read")
    # The first item says that the direct read is no position for other resources.
    result = write(agent, checked(other, f"product/2={position(agent)}", WRITER), EDIT)
    assert "a database from which the caller has no position" in result["detail"]


@pytest.mark.matrix
def test_position_without_a_database_counts_for_each(agent, seen):
    assert outcome(agent, EDIT, "1" + elsewhere(seen)[1:], seen) == STALE


@pytest.mark.matrix
def test_create_gives_a_first_position_of_its_database(agent, seen):
    with agent.transaction(force_rollback=True):
        assert admit(agent, checked(elsewhere(seen), WRITER)).verdict["position"].startswith(seen[:20])
    assert outcome(agent, CREATE, elsewhere(seen), WRITER) == OK


@pytest.mark.matrix
def test_record_from_a_server_with_higher_ids_does_not_conflict(agent, seen):
    agent.execute("INSERT INTO ringfence.changes VALUES ('product/1', 1, txid_current() + 1000000)")
    assert outcome(agent, EDIT, seen) == OK


@pytest.mark.matrix
def test_change_under_a_disabled_trigger_conflicts(agent, person, seen):
    person.execute(f"ALTER TABLE stock DISABLE TRIGGER USER; {SHELVE} ALTER TABLE stock ENABLE TRIGGER USER")
    assert outcome(agent, SHELVE, seen) == STALE
    assert outcome(agent, SHELVE, position(agent)) == OK


@pytest.mark.matrix
def test_write_with_over_64_conflicts_must_be_split(agent, person, seen):
    person.execute("INSERT INTO offers SELECT generate_series(100, 164)")
    result = write(agent, checked(seen), "DELETE FROM offers")
    assert "`retry_on_conflict`, or split the write" in result["detail"] and "URL" not in result["detail"]

    direct = [f"{each}={position(agent)}" for each in result["resources"]]
    assert outcome(agent, "DELETE FROM offers WHERE id < 164", seen, *direct) == OK
    assert outcome(agent, EDIT, *direct, f"offer/164={seen}") == "invalid_precondition"


def test_invalid_header_is_rejected(agent, seen):
    for header in ("7", f'"{seen}"', f"={seen}", f"{seen}-", "writer=x", f"{seen}\n", f"{seen}," * 300):
        assert write(agent, checked(header), CREATE)["sqlstate"] == "RF400", header
    for header in (f"{seen}-0", f"{seen}-ffffffff"):
        assert outcome(agent, EDIT, header) == STALE


def test_route_can_require_a_direct_read_and_a_version_still_applies(agent, seen):
    route = {"resource": "product/1", "check_positions": "direct"}
    direct, current = f"product/1={seen}", [str(version(agent, "product/1"))]
    assert outcome(agent, EDIT, seen, **route) == UNREAD
    assert outcome(agent, EDIT, direct, expected_versions=["1"], **route) == STALE
    assert outcome(agent, EDIT, direct, expected_versions=current) == "invalid_precondition"
    assert outcome(agent, EDIT, direct, expected_versions=current, **route) == OK


@pytest.mark.matrix_except("product/1")
@on_both_routes
def test_sales_are_disregarded_only_if_the_route_declares_it(agent, person, seen, resource):
    for _ in range(10):
        begin(person, "READ COMMITTED")
        person.execute(SALE + "COMMIT")
    assert outcome(agent, SALE, position(agent), resource=resource) == OK
    assert outcome(agent, EDIT, seen, resource=resource) == STALE

    with guarded(agent, checked(seen, resource=resource, disregards_independent=True)) as result:
        person.execute(SALE)
        agent.execute(EDIT)
    assert result["outcome"] == OK


@pytest.mark.matrix_except("product/1")
@on_both_routes
def test_sale_that_also_edits_is_not_independent(agent, resource):
    for change in (SALE + EDIT, "UPDATE products SET quantity = 0, price = 0"):
        seen = position(agent)
        assert outcome(agent, change, seen, resource=resource) == OK
        assert outcome(agent, EDIT, seen, disregards_independent=True) == STALE


def test_write_that_changes_what_it_disregards_is_rejected(agent, person, seen):
    save = "UPDATE products SET price = 20, quantity = 5 WHERE id = 1"
    for handler in (SALE, DELETE):
        assert outcome(agent, handler, seen, disregards_independent=True) == "action_not_permitted"

    with guarded(agent, checked(seen, disregards_independent=True)) as result:
        person.execute(SALE)
        agent.execute(save)
    assert result["outcome"] == "busy"
    assert outcome(agent, save, seen, disregards_independent=True) == STALE
    assert outcome(agent, save.replace("5", "4"), seen, disregards_independent=True) == OK


def test_approved_write_must_pass_with_the_positions_of_its_request(agent, person, seen):
    def send(header, statement):
        attempt = checked(header, resource="product/1", disregards_independent=True)
        attempt["grant"]["scopes"][0]["apr"] = ["*"]
        if statement is not None:
            operation = {"requested_by": "planner", "operation": attempt["key"], "exp": 2**40}
            attempt["approval"] = attempt | operation | statement
        return write(agent, attempt, EDIT + "DELETE FROM offers")["outcome"]

    assert (send("", None), send(seen, None)) == (UNREAD, "approval_required")
    person.execute(SALE)
    assert send(seen, {}) == "approval_mismatch"
    assert send(position(agent), {"read_positions": seen}) == OK
    assert send(seen, None) == STALE

    asked = position(agent)
    person.execute("INSERT INTO offers VALUES (1, 1)")
    assert send(position(agent), {"read_positions": asked}) == STALE


def test_nested_write_leaves_the_check_in_force(agent, person, seen):
    person.execute(EDIT)
    with guarded(agent, checked(seen)) as result:
        assert outcome(agent, CREATE, resource="offer", check_positions=False) == OK
        agent.execute(EDIT)
    assert result["resources"] == ["product/1"]


@pytest.mark.matrix
def test_misconfiguration_is_an_error(agent, seen):
    for columns in ("{id}", "{updated}", "{missing}"):
        with pytest.raises(DatabaseError, match="cannot protect"):
            agent.execute("SELECT ringfence.protect('products', 'product/{id}', '{updated}', %s)", [columns])
    with pytest.raises(DatabaseError, match="external effect"), transaction(agent):
        admit(agent, checked(seen, deadline_ms=1000, disregards_independent=True))


@pytest.mark.matrix
def test_independent_columns_survive_a_refresh_and_their_removal(agent, person, seen):
    person.execute("SELECT ringfence.refresh_protections();" + SALE)
    assert outcome(agent, EDIT, seen) == STALE
    assert outcome(agent, EDIT, seen, WRITER, disregards_independent=True) == OK
    person.execute("ALTER TABLE products DROP quantity;" + EDIT)
    assert outcome(agent, EDIT, seen, WRITER, disregards_independent=True) == STALE


@pytest.mark.matrix
def test_migration_updates_the_tables_of_0_1_6_and_keeps_their_versions(empty):
    empty.execute(migrations("000[1-9]*") + migrations("001[0-8]*"))
    empty.execute(SHOP.replace(", independent => '{quantity}'", "") + EDIT)
    before = version(empty, "product/1")
    empty.execute(migrations("0019*") + migrations("002*"))
    empty.execute("UPDATE products SET updated = now()")
    assert version(empty, "product/1") == before

    seen = position(empty)
    empty.execute(EDIT)
    assert outcome(empty, "UPDATE products SET price = price", seen) == STALE


@pytest.mark.matrix_except("parent,list")
@pytest.mark.parametrize("items", ["parent,list", "list,parent", "parent,list,writer", "list,writer,parent"])
def test_direct_read_counts_as_the_oldest_of_joined_positions(agent, person, seen, items):
    person.execute("UPDATE products SET price = 1 WHERE id = 2")
    named = {"parent": f"product/1={seen}", "list": position(agent), "writer": WRITER}
    joined = [named[each] for each in items.split(",")]

    assert outcome(agent, EDIT + "UPDATE products SET price = 2 WHERE id = 2", *joined) == STALE
    assert outcome(agent, EDIT, *joined) == OK


@pytest.mark.matrix
def test_direct_read_that_a_job_has_inherited_counts_only_for_its_resource(agent, person, seen):
    person.execute("UPDATE products SET price = 1 WHERE id < 3")
    sent = [position(agent), f"product/1={seen}", WRITER]
    assert outcome(agent, EDIT, *sent) == STALE
    assert outcome(agent, "UPDATE products SET price = 2 WHERE id = 2", *sent) == OK


@pytest.mark.matrix
def test_shortened_positions_of_an_approval_keep_their_plain_position(agent, person, seen):
    person.execute(EDIT)
    later = position(agent)
    attempt = Jsonb({"approval": {"read_positions": f"product/2={seen},{later},{WRITER},product/2;1={seen}"}})
    query = "SELECT general FROM ringfence.parse_positions(ringfence.approved_positions(%s))"
    assert agent.execute(query, [attempt]).fetchone() == ([later],)
