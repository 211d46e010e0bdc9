"""A guarded transaction changes only the rows that its grant covers."""

from contextlib import suppress

import psycopg
import pytest

from guard.sql.grants import Grant
from guard.sql.support import value

from .support import (
    OK,
    admit,
    edit,
    grant_for,
    guarded,
    observe,
    request,
    rows,
    transaction,
    version,
    write,
)

OUTSIDE = {
    "update": edit(2),
    "upsert": "INSERT INTO notes VALUES (2) ON CONFLICT (id) DO UPDATE SET body = 'new'",
    "replace": "DELETE FROM notes WHERE id = 2; INSERT INTO notes VALUES (2)",
    "new child": "INSERT INTO comments VALUES (23, 2)",
    "moved child": "INSERT INTO notes VALUES (9); UPDATE comments SET note_id = 9 WHERE id = 21",
    "changed key": "UPDATE notes SET id = 9 WHERE id = 1",
    "cascade": "DELETE FROM notes WHERE id = 1",
}
TOUCH_AT_COMMIT = """
    CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {} RETURN NULL; END $$;
    CREATE CONSTRAINT TRIGGER touch AFTER INSERT ON comments INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION touch()"""
CREATE = "INSERT INTO comments VALUES (91, 9); INSERT INTO notes VALUES (9);"


@pytest.mark.matrix_except("update", "cascade")
@pytest.mark.parametrize("handler", OUTSIDE.values(), ids=OUTSIDE)
def test_change_needs_a_scope_even_on_a_create_route(agent, handler):
    agent.execute("UPDATE notes SET parent = 1 WHERE id = 2")
    before, seen = rows(agent), version(agent)
    for attempt in (request(seen), request(None, "notes", "note/1")):
        result = write(agent, attempt, handler)
        assert (result["outcome"], result["sqlstate"], rows(agent)) == ("out_of_scope", "RF403", before)
    assert write(agent, request(seen, "note/1", "note/2", "note/9"), handler)["outcome"] == OK
    assert value(agent, "SELECT count(*) FROM ringfence.unchecked_changes") == 0


@pytest.mark.matrix_except("TRUNCATE*")
@pytest.mark.parametrize("handler", ["TRUNCATE comments", edit(99, "comments")])
def test_no_grant_covers_a_change_without_a_resource(agent, handler):
    agent.execute("INSERT INTO comments VALUES (99, NULL)")
    result = write(agent, request(None, "note/**"), handler)
    assert result["outcome"] == "out_of_scope" and "public.comments" in result["detail"]


def test_only_a_create_route_inserts_outside_its_grant(agent):
    assert write(agent, request(version(agent)), CREATE)["resource"] == "note/9"
    result = write(agent, request(None, "notes"), CREATE + edit(9))
    assert (result["outcome"], result["version"]) == (OK, version(agent, "note/9"))


@pytest.mark.matrix
def test_first_one_to_one_child_is_not_a_new_resource(agent):
    agent.execute(
        "CREATE TABLE covers (id integer PRIMARY KEY); SELECT ringfence.protect('covers', 'note/{id}')"
    )
    assert write(agent, request(None, "notes"), "INSERT INTO covers VALUES (2)")["outcome"] == "out_of_scope"


@pytest.mark.matrix_except("entry1-*", "entry2-*", "entry3-*")
@pytest.mark.parametrize(
    ("entry", "outcome"),
    [
        ({"m": "s"}, "action_not_permitted"),
        ({"a": ["archive"]}, "action_not_permitted"),
        ({"apr": ["put"]}, "approval_required"),
        ({"a": ["put"], "apr": ["delete"]}, OK),
    ],
)
def test_other_resource_needs_the_action_and_no_approval(agent, entry, outcome):
    attempt = request(version(agent), "note/1", "note/2")
    attempt["grant"]["scopes"][1] |= entry
    assert write(agent, attempt, edit(2))["outcome"] == outcome


def test_approval_extends_only_to_resources_below_it(agent):
    agent.execute(
        "SELECT ringfence.unprotect('comments'), ringfence.protect('comments', 'note/{note_id}/{id}')"
    )
    attempt = request(version(agent), grant=grant_for("note/**").claims)
    attempt["grant"]["scopes"][0]["apr"] = ["put"]
    attempt["approval"] = attempt | {"requested_by": "planner", "operation": "op", "exp": 2**40}
    assert write(agent, attempt, edit(21, "comments"))["outcome"] == "approval_required"
    assert write(agent, attempt, edit(11, "comments"))["outcome"] == OK


def test_other_resource_is_blocked_by_its_external_effect(agent):
    admit(agent, request(version(agent, "note/2"), "note/2", deadline_ms=60_000))
    result = write(agent, request(version(agent), "note/1", "note/2"), edit(2))
    assert result["outcome"] == "operation_in_progress"


def test_external_effect_needs_a_current_fence_for_another_resource(agent):
    attempt = request(version(agent), "note/1", "note/2", deadline_ms=60_000)
    admitted = admit(agent, attempt)
    observe(agent, Grant("cluster", 2, {"note/2": "x"}))
    with transaction(agent) as result:
        admitted.resume()
        agent.execute(edit(2))
        admitted.finish()
    assert result["outcome"] == "stale_fence"


def test_handler_cannot_catch_the_rejection(agent):
    with guarded(agent, request(version(agent))) as result:
        for statement in ("SET CONSTRAINTS ALL IMMEDIATE", edit(2), "SET CONSTRAINTS ALL IMMEDIATE"):
            with suppress(psycopg.Error), agent.transaction():
                agent.execute(statement)
    assert result["outcome"] == "out_of_scope"


@pytest.mark.matrix_except("False")
@pytest.mark.parametrize("is_create_route", [False, True])
def test_statement_outside_the_grant_fails_at_once(agent, is_create_route):
    attempt = request(None, "notes", "note/1") if is_create_route else request(version(agent))
    deletes = ["DELETE FROM notes WHERE id IN (1, 2)", "DELETE FROM comments", "TRUNCATE comments"]
    with agent.transaction(force_rollback=True):
        admit(agent, attempt | {"check_statements": True})
        agent.execute("SET CONSTRAINTS comments_note_id_fkey IMMEDIATE; INSERT INTO comments VALUES (23, 2)")
        agent.execute(edit(1))
        for statement in (edit(2), *deletes):
            with transaction(agent) as result:
                agent.execute(statement)
            assert result["outcome"] == "out_of_scope", statement


@pytest.mark.matrix
@pytest.mark.parametrize(
    "statements",
    [
        [CREATE, edit(9), "DELETE FROM comments WHERE id = 91"],
        ["INSERT INTO comments VALUES (91, 9)", edit(91, "comments"), "INSERT INTO notes VALUES (9)"],
        [CREATE, "DELETE FROM notes WHERE id = 9"],
        ["WITH new AS (INSERT INTO notes VALUES (9) RETURNING id) SELECT touch() FROM new"],
    ],
)
def test_statements_of_a_create_route_can_change_its_new_rows(agent, statements):
    agent.execute(f"CREATE FUNCTION touch() RETURNS void LANGUAGE sql AS $$ {edit(9)} $$")
    with guarded(agent, request(None, "notes", check_statements=True)) as result:
        for statement in statements:
            agent.execute(statement)
    assert result["outcome"] == OK


@pytest.mark.matrix
def test_change_that_was_rolled_back_does_not_count(agent):
    seen = version(agent)
    result = write(agent, request(seen), f"SAVEPOINT s; {edit(1)} {edit(2)} ROLLBACK TO s; {edit(1)}")
    assert (result["outcome"], result["version"], version(agent)) == (OK, seen + 1, seen + 1)


def test_handler_that_resets_all_settings_fails(agent):
    with pytest.raises(psycopg.DatabaseError, match="must not end its transaction or run RESET ALL"):
        write(agent, request(version(agent)), "RESET ALL;" + edit(2))


@pytest.mark.parametrize(("note", "outcome"), [(2, "out_of_scope"), (9, OK)])
def test_deferred_trigger_is_checked(agent, note, outcome):
    agent.execute(TOUCH_AT_COMMIT.format(edit(note)))
    assert write(agent, request(None, "notes"), CREATE)["outcome"] == outcome


def test_route_with_its_own_version_column_is_covered(agent):
    grant = grant_for("note/1", "note/3")
    observe(agent, grant)
    for note, outcome in [(1, OK), (2, "out_of_scope"), (3, OK)]:
        assert write(agent, grant.attempt(expected_versions=["7"]), edit(note))["outcome"] == outcome


@pytest.mark.matrix_except("2-*")
@pytest.mark.parametrize(("note", "outcome"), [(3, OK), (2, "out_of_scope")])
def test_nested_write_has_its_own_grant(agent, note, outcome):
    with guarded(agent, request(version(agent), "note/1", "note/3")) as result:
        agent.execute(edit(1) + edit(3))
        inner = request(version(agent, "note/2"), "note/2")
        assert write(agent, inner, edit(3))["outcome"] == "out_of_scope"
        assert write(agent, inner, edit(2))["outcome"] == OK
        agent.execute(edit(note))
    assert result["outcome"] == outcome


@pytest.mark.matrix
def test_requests_can_share_a_test_transaction(agent):
    with agent.transaction():
        seen = write(agent, request(version(agent)))["version"]
        seen = write(agent, request(seen))["version"]
        agent.execute("SELECT ringfence.leave_write();" + edit(1) + edit(2))
        assert write(agent, request(seen))["outcome"] == "stale_version"


@pytest.mark.matrix
@pytest.mark.parametrize("has_summary", [False, True])
def test_rejection_of_a_new_row_names_its_collection_and_the_owners_options(agent, has_summary):
    agent.execute(
        "CREATE TABLE history (id serial PRIMARY KEY); SELECT ringfence.protect('history', 'log/{id}')"
    )
    append = edit(1) + "INSERT INTO history DEFAULT VALUES"

    result = write(agent, request(version(agent), summary=has_summary), append)
    assert (result["outcome"], result["scopes"]) == ("out_of_scope", ["log/**"])
    assert all(word in result["detail"] for word in ("includes log/**", "`parts`", "`exclude`"))
    assert (
        write(agent, request(version(agent), "note/1", "log/**", summary=has_summary), append)["outcome"]
        == OK
    )

    result = write(agent, request(version(agent), summary=has_summary), OUTSIDE["new child"])
    assert result["outcome"] == "out_of_scope" and "`parts`" not in result["detail"]
