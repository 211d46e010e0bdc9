"""No approval and no route permits a change to a row that a rule of the grant denies."""

import pytest

from .support import (
    OK,
    admit,
    edit,
    request,
    rows,
    transaction,
    version,
    write,
)

DENIED = "action_not_permitted"
DELETE = "DELETE FROM notes WHERE id = 1"
APPROVE = {"s": "note/**", "apr": True}


def deny(pattern, **fields):
    return {"s": "note/**", "p": pattern, "apr": True, "deny": True, **fields}


def under(rules, attempt, is_approved=False):
    attempt["grant"] |= {"scopes": [{"s": "note/**", "m": "x", "apr": ["*"]}], "rules": rules}
    if is_approved:
        attempt["approval"] = attempt | {"requested_by": "planner", "operation": "op", "exp": 2**40}
    return attempt


@pytest.fixture(autouse=True)
def comments_below_their_note(agent):
    agent.execute(
        "SELECT ringfence.unprotect('comments'), ringfence.protect('comments', 'note/{note_id}/{id}')"
    )


@pytest.mark.matrix_except("denied-False", "exception-True")
@pytest.mark.parametrize("check_statements", [False, True])
@pytest.mark.parametrize(
    ("rules", "outcome"),
    [
        ([deny("note/*/12", a=["delete"]), APPROVE], DENIED),
        ([deny("note/*/12", a=["DELETE"]), APPROVE], DENIED),
        ([deny("note/*/12", a=["put"]), APPROVE], OK),
        ([deny("note/2/*"), APPROVE], OK),
        ([{"s": "note/1/12", "apr": False}, deny("note/*/12"), APPROVE], OK),
        ([APPROVE, deny("note/*/12")], OK),
    ],
    ids=["denied", "other case", "other action", "other rows", "exception", "later rule"],
)
def test_approved_cascade(agent, rules, outcome, check_statements):
    attempt = request(version(agent), action="delete", check_statements=check_statements)
    before = rows(agent)
    result = write(agent, under(rules, attempt, is_approved=True), DELETE)

    assert result["outcome"] == outcome
    if outcome == DENIED:
        assert (result["sqlstate"], result["resource"], rows(agent)) == ("RF403", "note/1/12", before)
        assert "note/1/12, on which a rule denies the action `delete`" in result["detail"]


@pytest.mark.matrix_except("{}")
@pytest.mark.parametrize("fields", [{}, {"preview": True}, {"deadline_ms": 60_000}], ids=str)
def test_own_resource_is_left_to_the_cluster(agent, fields):
    attempt = under([deny("note/1")], request(version(agent), **fields))
    assert write(agent, attempt)["outcome"] == "approval_required"


def test_statement_overrules_the_denial_of_its_resource_in_an_older_grant(agent):
    attempt = under([deny("note/1")], request(version(agent)), is_approved=True)
    assert write(agent, attempt)["outcome"] == OK


def test_other_row_is_denied(agent):
    rules = [deny("note/2")]
    assert write(agent, under(rules, request(version(agent))), edit(2))["outcome"] == DENIED
    assert write(agent, under(rules, request(version(agent))), edit(3))["outcome"] == OK


@pytest.mark.matrix_except("1-*")
@pytest.mark.parametrize(("row", "handler"), [(1, edit(1)), (7, "INSERT INTO notes VALUES (7)")])
def test_other_spelling_is_denied(agent, row, handler):
    attempt = request(version(agent, f"note/{row}"), f"note/0{row}")
    assert write(agent, under([deny(f"note/{row}")], attempt), handler)["outcome"] == DENIED


@pytest.mark.parametrize(("row", "outcome"), [(7, DENIED), (8, OK)])
def test_create_route_inserts_no_denied_row_outside_its_grant(agent, row, outcome):
    attempt = request(None, "notes/new", action="create", expected_versions=None)
    attempt["grant"]["rules"] = [deny("note/7/*")]
    handler = f"INSERT INTO notes VALUES ({row}); INSERT INTO comments VALUES (1, {row})"
    assert write(agent, attempt, handler)["outcome"] == outcome


@pytest.mark.matrix
def test_handler_is_stopped_at_its_change_to_a_denied_new_row(agent):
    attempt = request(None, "notes/new", action="create", expected_versions=None, check_statements=True)
    attempt["grant"]["rules"] = [deny("note/7")]
    with transaction(agent) as result:
        admit(agent, attempt)
        agent.execute("INSERT INTO notes VALUES (7)")
        agent.execute(edit(7))
        pytest.fail("the statement succeeded")
    assert result["outcome"] == DENIED


def test_second_transaction_of_an_approved_effect_is_denied(agent):
    attempt = request(version(agent), deadline_ms=60_000)
    admitted = admit(agent, under([deny("note/*/12"), APPROVE], attempt, is_approved=True))
    with transaction(agent) as result:
        admitted.resume()
        agent.execute(DELETE)
        admitted.finish()
    assert result["outcome"] == DENIED
