"""A write with `summary` asks for what it needs, and an approved one does no more than its approver saw."""

import psycopg
import pytest

from guard.sql.support import value

from .inventory import DELETE, HELD, MISMATCH, PRICE, STALE, Inventory, approved, counts
from .shop import position
from .support import OK, admit, guarded, transaction

FORBIDDEN = "action_not_permitted"
NEW_PORT = "INSERT INTO ports (device) VALUES (1)"


@pytest.fixture
def inventory(agent):
    return Inventory(agent)


def test_a_write_that_needs_no_approval_commits_at_once(inventory):
    assert inventory.run(inventory.attempt("port/**", "device/2"), PRICE)["outcome"] == OK
    assert value(inventory.database, "SELECT cents FROM devices WHERE id = 1") == 9
    assert value(inventory.database, "SELECT count(*) FROM ringfence.row_notes") == 0


def test_without_summary_no_handler_runs_before_the_approval(inventory):
    result = inventory.run(inventory.attempt("device/**", summary=False), "SELECT 1 / 0")
    assert result["outcome"] == HELD and "summary" not in result


@pytest.mark.matrix_except("held1-*")
@pytest.mark.parametrize(
    ("held", "handler", "covers"),
    [
        (["device/**"], DELETE, None),
        (["port/2", "port/10"], DELETE, ["port/10", "port/2"]),
        (["device/**", "port/**"], f"{NEW_PORT}; UPDATE devices SET cents = 9", ["device/2", "device/3"]),
        (["port/**"], f"{NEW_PORT}; DELETE FROM ports WHERE id = 1", []),
        (["port/**"], f"{NEW_PORT}; DELETE FROM ports WHERE id > 48", []),
    ],
)
def test_an_approval_covers_what_the_dry_run_has_changed(inventory, held, handler, covers):
    attempt = inventory.attempt(*held)
    result = inventory.run(attempt, handler)
    assert result.get("covers") == ([*covers, "port/**"] if NEW_PORT in handler else covers)
    assert inventory.run(approved(attempt, result), handler)["outcome"] == OK


@pytest.mark.matrix
def test_more_than_64_scopes_become_collections(inventory):
    inventory.database.execute("INSERT INTO ports (device) SELECT 1 FROM generate_series(1, 15)")
    handler = f"{DELETE} OR id = 2"
    assert len(inventory.run(inventory.attempt("port/**", "device/2"), handler)["covers"]) == 64

    attempt = inventory.attempt("port/**", "device/2", covers=["note/1"])
    result = inventory.run(attempt, handler)
    assert result["covers"] == ["device/2", "note/1", "port/**"]
    assert inventory.run(approved(attempt, result), handler)["outcome"] == OK


@pytest.mark.matrix
def test_a_new_row_below_a_new_one_is_covered_by_the_upper_collection(inventory):
    inventory.database.execute("""SELECT ringfence.unprotect('ports');
        SELECT ringfence.protect('ports', 'device/{device}/port/{id}')""")
    attempt = inventory.attempt()
    attempt["grant"]["rules"] = [{"s": "device/**", "p": "device/*/port/**", "apr": True}]
    assert inventory.run(attempt, NEW_PORT)["covers"] == ["device/1/port/**"]

    nested = (
        "WITH new AS (INSERT INTO devices DEFAULT VALUES RETURNING id) INSERT INTO ports (device) TABLE new"
    )
    result = inventory.run(attempt, nested)
    assert result["covers"] == ["device/**"]
    assert inventory.run(approved(attempt, result), nested)["outcome"] == OK


@pytest.mark.matrix
def test_a_create_route_asks_for_new_rows_that_need_approval_and_needs_no_lease_for_others(inventory):
    attempt = inventory.attempt("port/**", resource="device", action="create")
    result = inventory.run(attempt, NEW_PORT)
    assert (result["outcome"], result["covers"]) == (HELD, ["port/**"])
    assert inventory.run(approved(attempt, result), NEW_PORT)["outcome"] == OK

    attempt = inventory.attempt(resource="device", action="create")
    del attempt["grant"]["scopes"][1:]
    assert inventory.run(attempt, NEW_PORT)["outcome"] == OK


@pytest.mark.matrix
def test_all_missing_scopes_are_named_at_the_end(inventory):
    attempt = inventory.attempt("device/**")
    attempt["grant"]["scopes"] = [{"s": "device/1", "m": "x", "apr": ["*"]}]
    result = inventory.run(attempt, f"UPDATE devices SET cents = 9; {NEW_PORT}")
    assert (result["outcome"], result["scopes"]) == ("out_of_scope", ["device/2", "device/3", "port/**"])
    assert "summary" not in result


def test_a_stale_or_denied_write_gets_no_summary(inventory, person):
    attempt = inventory.attempt("device/**")
    with guarded(inventory.database, attempt) as result:
        person.execute("UPDATE devices SET name = 'person' WHERE id = 1")
        inventory.database.execute(PRICE)
    assert result["outcome"] == STALE
    assert inventory.run(attempt, "SELECT 1 / 0")["outcome"] == STALE

    for denied, handler in [("device/1", "SELECT 1 / 0"), ("port/7", DELETE)]:
        attempt = inventory.attempt("device/**")
        attempt["grant"]["rules"].insert(0, {"s": denied, "apr": True, "deny": True})
        result = inventory.run(attempt, handler)
        assert (result["outcome"], result["resource"]) == (FORBIDDEN, denied)


@pytest.mark.matrix
def test_a_change_during_the_dry_run_asks_nobody(inventory, person):
    with guarded(inventory.database, inventory.attempt("port/**")) as result:
        person.execute("UPDATE ports SET name = 'person' WHERE id = 7")
        inventory.database.execute(DELETE)
    assert (result["outcome"], result["resource"]) == ("busy", "port/7")


@pytest.mark.matrix
def test_a_grant_that_does_not_mark_denials_gets_no_covers(inventory):
    attempt = inventory.attempt("port/**")
    del attempt["grant"]["denials"]
    result = inventory.run(attempt, DELETE)
    assert (result["outcome"], result["resource"]) == (HELD, "port/1") and "summary" not in result


def end_as(admitted, ending):
    """End an open write whose handler has failed, and either store its response or free its key."""
    if ending == "failed":
        admitted.finish(status=422, state="failed")
    else:
        admitted.fail(ending)


@pytest.mark.matrix_except("abandon-device/*")
@pytest.mark.parametrize("held", ["device/**", "port/**"])
@pytest.mark.parametrize("ending", ["abandon", "close", "fail"])
def test_a_dry_run_cannot_commit(inventory, held, ending):
    before, database = inventory.rows(), inventory.database
    with pytest.raises(psycopg.DatabaseError, match="can commit only after"), database.transaction():
        admitted = admit(database, inventory.attempt(held))
        database.execute(DELETE)
        end_as(admitted, "failed" if ending == "fail" else "freed")
        if ending == "close":
            database.execute("CLOSE ALL")
    assert inventory.rows() == before


@pytest.mark.matrix
@pytest.mark.parametrize("resource", ["device/1", "device/01"])
@pytest.mark.parametrize(
    ("business_key", "ending", "states"),
    [(None, "freed", []), ("order-1", "freed", []), ("order-1", "failed", [("failed",)])],
    ids=["abandon", "free", "finish"],
)
def test_a_failed_dry_run_commits_its_fence_only_after_a_rollback(
    inventory, resource, business_key, ending, states
):
    """A write with a business key has its record from the admission on, and any other gets it at the end."""

    def run(handler):
        with database.transaction():
            admitted = admit(database, attempt)
            assert ("record_deferred" in admitted.verdict) == (business_key is None)
            database.execute(f"INSERT INTO audit VALUES ('a'); {handler}")
            end_as(admitted, ending)

    database = inventory.database
    attempt = inventory.attempt(resource, resource=resource, business_key=business_key)
    with pytest.raises(psycopg.DatabaseError, match="can commit only after"):
        run("")

    run(f"{DELETE}; ROLLBACK TO handler")
    assert database.execute("SELECT state FROM ringfence.operations").fetchall() == states
    assert value(database, "SELECT count(*) > 0 FROM ringfence.marks")


@pytest.mark.matrix
def test_a_handler_can_commit_and_check_its_constraints(inventory):
    attempt = inventory.attempt("port/**")
    handler = f"{DELETE}; SELECT ringfence.checkpoint(); DELETE FROM devices WHERE id = 2"
    result = inventory.run(attempt, f"{handler}; SET CONSTRAINTS ALL IMMEDIATE")
    assert len(result["covers"]) == 48 and counts(result["summary"])["devices"] == (0, 0, 2)
    assert inventory.run(approved(attempt, result), handler)["outcome"] == OK


@pytest.mark.matrix
def test_constraints_are_deferred_again_for_the_rest_of_the_transaction(inventory):
    database = inventory.database
    with database.transaction(force_rollback=True):
        inventory.run(inventory.attempt(), "UPDATE comments SET note_id = 2 WHERE id = 11")
        assert database.execute("INSERT INTO comments VALUES (91, 9)").rowcount == 1


def test_a_nested_write_is_part_of_the_summary_and_needs_the_same_promise(inventory):
    def run(outer, **fields):
        with guarded(database, outer) as result:
            database.execute(PRICE)
            inner = inventory.attempt(resource="device/2", **fields)
            admitted = admit(database, inner)
            database.execute("UPDATE devices SET cents = 1 WHERE id = 2")
            admitted.finish()
        return result

    database, outer = inventory.database, inventory.attempt("device/1")
    assert run(outer, summary=False)["outcome"] == FORBIDDEN
    result = run(outer)
    assert result["summary"]["title"] == "Update 2 devices"
    assert run(approved(outer, result))["outcome"] == OK


def test_a_changed_summary_is_rejected_before_the_handler(inventory):
    attempt = inventory.attempt("device/**", account="a", route="r")
    result = inventory.run(attempt, DELETE)
    summary = result["summary"]

    changes = [{"title": "Nothing"}, {"rows": []}, {"seal": summary["seal"].replace(":48", ":49")}]
    statements = [approved(attempt, {"summary": summary | each}) for each in [*changes, {"seal": "a"}]]
    others = [{"fingerprint": "g"}, {"account": "b"}, {"route": "s"}]
    others += [{"grant": attempt["grant"] | {name: "other"}} for name in ("iss", "tenant")]
    statements += [approved(attempt | each, result) for each in others]
    for statement in statements:
        rejection = inventory.run(statement, "SELECT 1 / 0")
        assert (rejection["outcome"], rejection["what"]) == (MISMATCH, "the summary")

    assert inventory.run(approved(attempt, result) | {"summary": False}, DELETE)["outcome"] == MISMATCH
    assert inventory.run(approved(attempt | {"key": "other"}, result), DELETE)["outcome"] == OK


def test_a_statement_is_verified_and_used_even_if_only_a_changed_row_needs_it(inventory):
    attempt = inventory.approve(inventory.attempt("port/**"), DELETE)
    expired = attempt | {"approval": attempt["approval"] | {"exp": 1}}
    assert inventory.run(expired, DELETE)["outcome"] == "approval_expired"

    assert inventory.run(attempt, DELETE)["outcome"] == OK
    used = value(inventory.database, "SELECT approval FROM ringfence.operations")
    assert used == attempt["approval"]["operation"]


@pytest.mark.matrix_except("*id <= 3-*", "INSERT*", "*-None")
@pytest.mark.parametrize(
    ("handler", "problem"),
    [
        ("DELETE FROM ports WHERE id <= 3", "has deleted 3 rows of public.ports, but its summary counted 2"),
        ("UPDATE ports SET name = '' WHERE id = 1", "has updated 1 row of public.ports"),
        ("INSERT INTO audit VALUES ('a')", "may change the unprotected table public.audit"),
        ("DELETE FROM ports WHERE id = 3", "changes port/3, which its approval does not cover"),
        ("DELETE FROM ports WHERE id = 2", "changes other rows of public.ports"),
        ("DELETE FROM ports WHERE id IN (2, 1)", None),
    ],
)
def test_an_approved_write_does_neither_more_nor_less(inventory, handler, problem):
    attempt = inventory.approve(inventory.attempt("port/**"), "DELETE FROM ports WHERE id <= 2")
    result = inventory.run(attempt, handler)
    assert result["outcome"] == (STALE if problem else OK)
    if problem:
        assert problem in result["detail"] and "needs a new approval" in result["detail"]
        assert "device/1" in result["resources"]


@pytest.mark.matrix
def test_a_statement_without_a_summary_limits_only_the_scopes(inventory):
    attempt = inventory.attempt("port/**")
    assert inventory.run(approved(attempt, {"covers": ["port/1"]}), DELETE)["outcome"] == STALE
    assert inventory.run(approved(attempt, {"covers": ["port/**"]}), DELETE)["outcome"] == OK


def test_no_row_can_change_after_an_approved_write_has_settled(inventory):
    attempt, database = inventory.approve(inventory.attempt("device/**"), PRICE), inventory.database
    with transaction(database) as result:
        assert inventory.run(attempt, PRICE)["outcome"] == OK
        database.execute("DELETE FROM ports")
    assert result["outcome"] == FORBIDDEN


@pytest.mark.matrix_except("*-fields0-*")
@pytest.mark.parametrize(
    ("edit", "fields", "conflicts"),
    [
        ("UPDATE devices SET name = 'person' WHERE id = 2", {}, ["device/2"]),
        ("UPDATE devices SET sold = 1 WHERE id = 2", {}, ["device/2"]),
        ("UPDATE devices SET sold = 1 WHERE id = 2", {"disregards_independent": True}, None),
        ("UPDATE devices SET name = 'person' WHERE id = 3", {}, None),
    ],
)
def test_an_old_summary_does_not_fit_new_data(inventory, person, edit, fields, conflicts):
    handler = "UPDATE devices SET cents = cents * 2 WHERE id <= 2"
    attempt = inventory.approve(inventory.attempt("device/**", resource="device", **fields), handler)
    person.execute(edit)
    result = inventory.run(attempt, handler)
    assert (result["outcome"], result.get("resources")) == (STALE if conflicts else OK, conflicts)


def test_only_the_writer_of_the_dry_run_may_change_its_resources_meanwhile(inventory):
    def attempt(writer, *held):
        positions = f"{position(inventory.database)},writer={writer * 32}"
        return inventory.attempt(*held, resource="device", positions=positions)

    sealed = inventory.approve(attempt("a", "device/1"), PRICE)
    inventory.run(attempt("a"), "UPDATE devices SET name = 'own' WHERE id = 1")
    with inventory.database.transaction(force_rollback=True):
        assert inventory.run(sealed, PRICE)["outcome"] == OK

    inventory.run(attempt("b"), "UPDATE devices SET name = 'other' WHERE id = 1")
    assert inventory.run(sealed | {"positions": attempt("b")["positions"]}, PRICE)["outcome"] == STALE


@pytest.mark.matrix
@pytest.mark.parametrize("fields", [{"deadline_ms": 1000}, {"compare": False}])
def test_a_summary_needs_a_write_that_the_database_checks(inventory, fields):
    with pytest.raises(psycopg.DatabaseError, match="a summary needs compare"):
        inventory.run(inventory.attempt(**fields), PRICE)


def test_a_restart_between_the_dry_run_and_the_write_needs_a_new_approval(inventory):
    attempt = inventory.approve(inventory.attempt("device/**"), PRICE)
    # PostgreSQL empties this table in a crash recovery.
    inventory.database.execute("DELETE FROM ringfence.last_recovery")
    assert inventory.run(attempt, PRICE)["outcome"] == STALE
    present = inventory.attempt()["expected_versions"]
    result = inventory.run(attempt | {"expected_versions": present}, PRICE)
    assert result["outcome"] == STALE and "the database restarted" in result["detail"]


@pytest.mark.matrix
def test_a_write_in_more_than_64_collections_must_be_split(inventory):
    inventory.database.execute("""CREATE TABLE items (kind integer PRIMARY KEY);
        INSERT INTO items SELECT generate_series(1, 65);
        SELECT ringfence.protect('items', 'kind{kind}/item')""")
    attempt = inventory.attempt()
    attempt["grant"]["scopes"] += [{"s": f"kind{n}/item", "m": "x", "apr": ["*"]} for n in range(1, 66)]
    attempt["grant"]["rules"] = [{"s": "kind1/item", "p": "*/item", "apr": True}]

    result = inventory.run(attempt, "DELETE FROM items")
    assert result["outcome"] == FORBIDDEN and "split it" in result["detail"]
    assert len(inventory.run(attempt, "DELETE FROM items WHERE kind > 1")["covers"]) == 64
