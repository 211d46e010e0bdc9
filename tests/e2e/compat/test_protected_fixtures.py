"""The tables that a release has protected stay protected after `migrate`, without another `protect`."""

import psycopg
import pytest
from ringfence.guard import migrate

from guard.protected_tables.inventory import PRICE, Inventory
from guard.protected_tables.support import OK, edit, request, version, write
from guard.sql.support import judge

from .dumps import as_left_by, restore_dump
from .releases import matrix_since
from .state import assert_preserved


@pytest.fixture
def written(release):
    return release.read_json("protected.json")


@pytest.fixture
def db(postgres, release):
    dsn = as_left_by(postgres, release, "protected.sql.xz")
    migrate(dsn)
    with psycopg.connect(dsn, autocommit=True) as db:
        yield db


@matrix_since("0.1.5")
def test_versions_keys_and_checks_are_kept(db, written, release):
    versions = written["versions"]
    if release.level < 17:
        # Loading the dump has created the partitions of this table again, which counts as a change.
        versions["event/1"] += 1
    db.execute("UPDATE notes SET last_seen = '2024-01-02'")
    assert {resource: version(db, resource) for resource in versions} == versions
    assert judge(db, written["attempt"]) == "done"
    assert judge(db, written["attempt"] | {"account": "second"}) == "fingerprint_conflict"
    # 0.1.5 did not record a write that may have bypassed its transaction.
    if escaped := written.get("escaped"):
        assert judge(db, escaped) == "outcome_unknown"

    assert write(db, request(versions["note/1"]), edit(2))["sqlstate"] == "RF403"
    assert write(db, request(versions["note/1"]))["outcome"] == OK
    for resource, statement in {"note/2": edit(21, "comments"), "event/1": edit(1, "events")}.items():
        db.execute(statement)
        assert write(db, request(versions[resource], resource), statement)["outcome"] == "stale_version"
        assert write(db, request(version(db, resource), resource), statement)["outcome"] == OK


@pytest.mark.matrix
@matrix_since("0.1.5")
def test_deleted_and_unprotected_rows_repeat_no_version(db, written):
    db.execute("INSERT INTO notes VALUES (3)")
    db.execute("SELECT ringfence.protect('drafts', 'draft/{id}')")
    for resource, last in written["retired"].items():
        assert version(db, resource) > last, resource


@pytest.mark.matrix
@matrix_since("0.1.5")
def test_a_create_does_not_overwrite_a_row_with_a_slash_in_its_key(db):
    resource, handler = "file/site/blog/a.txt", "UPDATE files SET body = 'new' WHERE path = 'blog/a.txt'"
    assert write(db, request(None, resource), handler)["outcome"] == "stale_version"
    assert write(db, request(version(db, resource), resource), handler)["outcome"] == OK


@pytest.mark.matrix
@matrix_since("0.1.5")
def test_unprotect_removes_the_triggers_of_the_release(db):
    triggers = "SELECT tgname FROM pg_trigger WHERE tgrelid = 'files'::regclass"
    assert db.execute(triggers).fetchall()
    db.execute("SELECT ringfence.unprotect('files')")
    assert not db.execute(triggers).fetchall()


@pytest.mark.matrix
@matrix_since("0.2.0")
def test_a_rejection_names_the_writers_and_columns_of_old_change_records(db, written):
    old, handler = written["changes"], "UPDATE products SET stock = 4; INSERT INTO visits VALUES ('/')"
    [changes] = write(db, request(int(old["read_version"]), "product/1"), handler)["changes"]
    assert_preserved(old["edits"], changes["edits"])
    assert write(db, request(int(old["current_version"]), "product/1"), handler)["outcome"] == OK


@matrix_since("0.3.0")
def test_the_record_of_a_bulk_statement_outdates_every_row_of_its_table(db, written):
    for resource, versions in written["bulk"].items():
        handler = f"UPDATE prices SET label = 'new' WHERE id = {resource.removeprefix('price/')}"
        assert version(db, resource) == versions["after"]

        [changes] = write(db, request(versions["before"], resource), handler)["changes"]
        assert [(each["actor"], each["columns"]) for each in changes["edits"]] == [("dee", ["prices.cents"])]
        assert write(db, request(versions["after"], resource), handler)["outcome"] == OK

        # Compaction merges the row's own records, beside which that of the table must still count once.
        db.execute("SELECT ringfence.compact(%s)", [resource])
        assert version(db, resource) == versions["after"] + 1


@matrix_since("0.3.0")
def test_a_soft_delete_still_counts_as_a_deletion(db):
    def outcome(handler):
        attempt = request(version(db, "coupon/1"), "coupon/1")
        rule = {"s": "coupon/**", "a": ["delete"], "apr": True, "deny": True}
        attempt["grant"] |= {"rules": [rule], "denials": True, "judges_rows": True}
        return write(db, attempt, handler)["outcome"]

    assert outcome("UPDATE coupons SET deleted_at = now() WHERE id = 1") == "action_not_permitted"
    assert outcome(edit(1, "coupons")) == OK


@matrix_since("0.3.0")
def test_a_route_that_has_committed_twice_stays_closed_to_agents(db):
    for route, outcome in {"POST /checkout": "action_not_permitted", "POST /other": OK}.items():
        assert write(db, request(version(db), undecided_route=route))["outcome"] == outcome


@matrix_since("0.3.0")
def test_a_retry_gets_the_headers_of_a_response_that_was_too_large(db, written):
    retry = write(db, written["too_large"])
    assert retry["outcome"] == "answer_too_large"
    assert dict(retry["kept_headers"])["Ringfence-Created"] == '["coupon/2"]'


@matrix_since("0.2.0")
def test_a_restore_is_noticed_although_a_migration_follows_it(postgres, release):
    migrate(dsn := restore_dump(postgres, release, "protected.sql.xz"))
    with psycopg.connect(dsn, autocommit=True) as db:
        rejection = write(db, request(version(db)))
    assert rejection.get("failover"), rejection


@matrix_since("0.1.8")
def test_shown_columns_are_kept(db, written):
    summary = {name: member for name, member in written["summary"].items() if name in ("tables", "rows")}
    assert_preserved(summary, Inventory(db, creates=False).summary(PRICE))


@pytest.mark.matrix
@matrix_since("0.1.8")
def test_a_write_with_an_approved_summary_asks_once_more(db, written):
    """Loading the dump counts as a restore, which outdates a summary."""
    inventory = Inventory(db, creates=False)
    for each in written["approved"]:
        attempt, handler = each["attempt"], each["handler"]
        with db.transaction(force_rollback=True):
            assert inventory.run(attempt, handler)["outcome"] != OK
            del attempt["approval"]
            assert inventory.run(inventory.approve(attempt, handler), handler)["outcome"] == OK
