"""Every change advances a version, and the guard compares it."""

import pytest
from psycopg.types.json import Jsonb

from guard.sql.grants import Grant
from guard.sql.support import migrations, value

from .calls import call
from .support import (
    OK,
    PROTECT,
    TABLES,
    admission,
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

CHANGES = {
    "edit": edit(1),
    "json": "UPDATE notes SET meta = '[]', last_seen = now()",
    "old copy": edit(1) + "UPDATE notes SET body = ''",
    "child": edit(11, "comments"),
    "new child": "INSERT INTO comments VALUES (13, 1)",
    "deleted child": "DELETE FROM comments WHERE id = 11",
    "child moved in": "UPDATE comments SET note_id = 1 WHERE id = 21",
    "child moved out": "UPDATE comments SET note_id = NULL WHERE id = 11",
    "recreated": "DELETE FROM notes; INSERT INTO notes VALUES (1)",
    "changed key": "UPDATE notes SET id = 9 WHERE id = 1; UPDATE notes SET id = 1 WHERE id = 3",
    "truncated children": "TRUNCATE comments",
    "flush": "TRUNCATE notes, comments RESTART IDENTITY; INSERT INTO notes VALUES (1)",
    "replica role": "SET session_replication_role = replica;" + edit(1),
    "protected again": "SELECT ringfence.unprotect('notes'), ringfence.unprotect('comments');" + PROTECT,
}


@pytest.mark.matrix_except("edit", "child", "replica role")
@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
def test_change_by_a_person_makes_the_version_stale(agent, person, superuser, change):
    seen = write(agent, request(version(agent)))["version"]
    (superuser if change == CHANGES["replica role"] else person).execute(change)
    current = version(agent)
    assert current > seen

    result = write(agent, request(seen))
    assert (result["sqlstate"], result["version"]) == ("RF412", current)
    assert write(agent, request(current))["outcome"] == OK


def test_copy_advances_the_version(person):
    seen = version(person)
    with person.cursor().copy("COPY comments (id, note_id) FROM STDIN") as copy:
        copy.write_row((13, 1))
    assert version(person) > seen


def test_other_statements_keep_the_version(agent, person):
    seen = version(agent)
    person.execute("UPDATE notes SET body = body, meta = '{}'; UPDATE notes SET last_seen = now();" + edit(2))
    person.execute(f"BEGIN; {edit(1)} ROLLBACK")
    assert write(agent, request(seen), "UPDATE notes SET last_seen = NULL")["version"] == seen


def test_write_advances_by_one_and_replays_its_version(agent):
    seen = version(agent)
    attempt = request(seen)
    assert write(agent, attempt, edit(1) + edit(11, "comments"))["version"] == version(agent) == seen + 1
    headers = admit(agent, attempt).verdict["headers"]
    assert dict(headers) == {"link": "a", "etag": f'"{seen + 1}"', "ringfence-version": str(seen + 1)}


@pytest.mark.matrix
def test_replay_of_a_create_names_the_new_resource(agent):
    attempt, own = request(None, "notes"), Jsonb([["ETag", "own"], ["Ringfence-Resource", "notes"]])
    with agent.transaction():
        admitted = admit(agent, attempt)
        agent.execute("INSERT INTO notes VALUES (9)")
        assert admitted.finish(headers=own)["created"] == "note/9"
    headers = admit(agent, attempt).verdict["headers"]
    assert [text for name, text in headers if name.lower() == "ringfence-resource"] == ["note/9"]


def test_stale_write_is_not_asked_for_an_approval(agent, person):
    attempt = request(version(agent))
    attempt["grant"]["scopes"][0]["apr"] = ["put"]
    assert write(agent, attempt)["outcome"] == "approval_required"
    person.execute(edit(1))
    assert write(agent, attempt)["outcome"] == "stale_version"


def test_versions_settle_the_conflicts_of_optimistic_holders_of_a_collection(agent):
    older, newer = (Grant("cluster", fence, {"note/**": "o"}).claims for fence in (1, 2))
    seen = version(agent)
    assert write(agent, request(seen, grant=newer))["outcome"] == OK
    assert write(agent, request(seen, grant=older))["outcome"] == "stale_version"
    assert write(agent, request(seen + 1, grant=older), edit(1) + edit(2))["outcome"] == OK
    assert write(agent, request(None, "notes/1", grant=older))["outcome"] == "out_of_scope"
    observe(agent, Grant("cluster", 3, {"note/3": "x"}))
    assert write(agent, request(seen + 2, grant=newer))["outcome"] == "stale_fence"


def rolled_back(agent, attempt):
    with agent.transaction(force_rollback=True):
        return admit(agent, attempt)


@pytest.mark.matrix_except("transaction")
@pytest.mark.parametrize("undone", ["transaction", "savepoint", "savepoint with a record"])
def test_rolled_back_write_blocks_only_its_key_until_it_is_resolved(agent, undone):
    """A write with a business key has its record from the admission on."""
    plain, successor = request(version(agent)), Grant("cluster", 2, {"note/1": "x"})
    attempt = plain | {"business_key": "order-1"} if "record" in undone else plain
    with agent.transaction():
        if undone == "transaction":
            admitted = rolled_back(agent, attempt)
            observe(agent, successor)
        else:
            admitted = admit(agent, attempt)
        assert admitted.fail("unexplained", claims=attempt["grant"])["is_recorded"]

    retry = attempt | {"grant": successor.claims}
    assert admission(agent, retry) == "outcome_unknown"
    assert write(agent, plain | {"grant": successor.claims, "key": "other"}, "SELECT")["outcome"] == OK

    operation = {"cluster": "cluster", "tenant": "default", "principal": "planner", "key": attempt["key"]}
    assert call(agent, "resolve_operation", **operation, state="freed") is None
    assert write(agent, retry)["outcome"] == OK
    assert not admitted.fail("unexplained")["is_recorded"] and admission(agent, retry) == "done"


@pytest.mark.matrix
@pytest.mark.parametrize("resource", ["note/1", "note/2"])
def test_rolled_back_write_neither_blocks_a_row_nor_hides_an_effect_on_it(agent, resource):
    def change_first_note():
        return write(agent, request(version(agent, resource), resource, "note/**"))["outcome"]

    assert rolled_back(agent, request(version(agent))).fail("unexplained")["is_recorded"]
    assert change_first_note() == OK

    effect = admit(agent, request(version(agent), deadline_ms=60_000))
    assert effect.fail("unknown")["is_recorded"]
    assert change_first_note() == "outcome_unknown"


def test_only_a_resource_with_a_row_has_a_version(agent):
    seen, upsert = version(agent), "INSERT INTO notes VALUES (1) ON CONFLICT (id) DO UPDATE SET body = 'new'"
    assert write(agent, request(None), upsert)["outcome"] == "stale_version"
    assert write(agent, request(seen, "note/9"))["outcome"] == "stale_version"

    deleted = write(agent, request(seen), "DELETE FROM notes WHERE id = 1")
    assert (deleted["outcome"], deleted["version"], version(agent)) == (OK, None, None)
    assert write(agent, request(None), upsert)["version"] == version(agent) > seen


def test_transaction_that_began_first_and_commits_last_counts(agent, person):
    with person.transaction():
        person.execute(edit(11, "comments"))
        seen = write(agent, request(version(agent)))["version"]
    assert write(agent, request(seen))["outcome"] == "stale_version"


@pytest.mark.matrix_except("fields0-*")
@pytest.mark.parametrize(
    ("fields", "outcome"), [({}, "stale_version"), ({"expected_versions": None}, "busy")]
)
def test_commit_during_the_handler_is_not_overwritten(agent, person, fields, outcome):
    with guarded(agent, request(version(agent), **fields)) as result:
        person.execute(edit(1))
        before = rows(person)
        agent.execute("UPDATE notes SET body = 'agent' WHERE id = 1")
    assert (result["outcome"], rows(person)) == (outcome, before)


@pytest.mark.matrix
def test_returned_version_omits_a_change_just_before_the_commit(agent, person):
    with agent.transaction():
        returned = write(agent, request(version(agent)))["version"]
        person.execute(edit(11, "comments"))
    assert returned < version(agent)


@pytest.mark.matrix
def test_agents_that_change_different_rows_take_turns(agent, connect):
    other, grant, seen = connect(), grant_for("note/1"), version(agent)
    observe(agent, grant)
    other.execute("SET lock_timeout = 10")
    with agent.transaction(force_rollback=True), transaction(other) as result:
        admit(agent, request(seen))
        admit(other, request(seen))
    assert result["outcome"] == "busy"


@pytest.mark.matrix
def test_route_with_its_own_version_column_is_not_compared(agent):
    seen = version(agent)
    result = write(agent, request(7, compare=False))
    assert (result["outcome"], result["protected"], version(agent)) == (OK, False, seen + 1)


def test_reseed_skips_the_lost_versions(agent):
    with agent.transaction(force_rollback=True):
        agent.execute(edit(1) * 3)
        lost = version(agent)
    agent.execute("SELECT ringfence.accept_partial_restore()")
    value(agent, "SELECT ringfence.reseed(%s)", Grant("cluster", 2, {"any": "x"}).claims)
    assert version(agent) > lost + 2**29


@pytest.mark.matrix_except("*-stale_version-1", "-UPDATE*")
@pytest.mark.parametrize(
    ("change", "handler", "outcome", "step"),
    [("", edit(1), OK, 1), (edit(1), "", OK, 0), (edit(1), edit(1), "stale_version", 1)],
)
def test_external_effect_compares_across_its_transactions(agent, person, change, handler, outcome, step):
    seen = version(agent)
    attempt = request(seen, deadline_ms=60_000)
    admitted = admit(agent, attempt)
    person.execute(change)
    with transaction(agent) as result:
        admitted.resume()
        agent.execute(handler)
        result |= admitted.finish()
    assert (result["outcome"], result["version"]) == (outcome, seen + step)


def test_a_compensation_is_rejected_but_its_change_passes_under_a_new_key(agent):
    operation = "op_" + "0" * 26
    assert write(agent, request(version(agent), key=f"{operation}.1"))["outcome"] == OK

    seen = version(agent)
    rejection = write(agent, request(seen, key=f"{operation}.1.undo"))
    assert rejection["outcome"] == "action_not_permitted" and "under a new key" in rejection["detail"]
    assert write(agent, request(seen, key="order-7.1.undo"))["outcome"] == OK


@pytest.mark.matrix
def test_a_stored_compensation_is_replayed_after_the_upgrade(empty):
    empty.execute(migrations("00[01]*") + migrations("002[0-4]*"))
    empty.execute(TABLES + "SET CONSTRAINTS ALL IMMEDIATE;" + PROTECT)
    step = "op_" + "0" * 26 + ".1"
    write(empty, request(version(empty), key=step))
    compensation = request(version(empty), key=f"{step}.undo")
    assert write(empty, compensation)["outcome"] == OK

    empty.execute(migrations("002[5-9]*"))
    assert admit(empty, compensation).verdict["outcome"] == "replayed"
