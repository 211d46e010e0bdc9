"""A row with a null key is its own resource, which read positions protect."""

import pytest

from guard.sql.support import value

from .shop import STALE, UNREAD, checked, position
from .support import OK, edit, grant_for, request, rows, version, write

EDIT = edit(98, "comments")
DELETE = "DELETE FROM comments WHERE id = 98;"
ADOPT = "UPDATE comments SET note_id = 1 WHERE id = 98;"
ADOPT_AND_EDIT = "UPDATE comments SET note_id = 1, body = 'agent' WHERE id = 98;"
UPSERT = "INSERT INTO comments VALUES (98, NULL, 'agent') ON CONFLICT (id) DO UPDATE SET body = 'agent';"
CHECK = "SELECT ringfence.checkpoint();"


@pytest.fixture(autouse=True)
def parentless(agent):
    agent.execute("INSERT INTO comments VALUES (98, NULL), (99, NULL)")


def run(agent, handler, *items, scope="note/**"):
    return write(agent, checked(*items) | grant_for(scope).attempt(resource="note/3"), handler)


def outcome(agent, handler, *items, scope="note/**"):
    return run(agent, handler, *items, scope=scope)["outcome"]


@pytest.mark.matrix_except("edit")
@pytest.mark.parametrize(
    ("change", "handler"),
    [
        (EDIT, ADOPT_AND_EDIT),
        (EDIT, EDIT),
        (EDIT, DELETE),
        (DELETE, UPSERT),
        (EDIT, EDIT + CHECK + "SELECT 1/0"),
    ],
    ids=["adoption", "edit", "deletion", "insertion", "early check"],
)
def test_a_write_conflicts_only_with_an_unseen_change_of_its_row(agent, person, change, handler):
    seen = position(agent)
    person.execute(change)
    before, result = rows(agent), run(agent, handler, seen)
    assert (result["outcome"], rows(agent)) == (STALE, before)
    assert result["resource"].startswith("note/~null.comments.")
    assert "`retry_on_conflict`" in result["detail"] and "own URL" not in result["detail"]

    seen = position(agent)
    person.execute(edit(99, "comments") + "INSERT INTO comments VALUES (97, NULL)")
    assert outcome(agent, handler.removesuffix("SELECT 1/0"), seen) == OK
    assert rows(agent) != before


@pytest.mark.matrix
def test_setting_only_the_parent_conflicts_only_with_its_removal(agent, person):
    seen = position(agent)
    person.execute(EDIT + "UPDATE comments SET note_id = NULL WHERE id = 21")
    assert outcome(agent, "UPDATE comments SET note_id = 1 WHERE id = 21", seen) == STALE
    assert outcome(agent, ADOPT, seen) == OK


@pytest.mark.matrix
def test_a_write_conflicts_with_another_agents_but_not_with_its_own(agent):
    seen, writer = position(agent), "writer=" + "a" * 32
    for handler in ("UPDATE comments SET note_id = NULL WHERE id = 11", edit(11, "comments")):
        assert outcome(agent, handler, seen, writer) == OK
    assert outcome(agent, edit(11, "comments"), seen) == STALE


def test_an_edit_needs_a_grant_and_a_position(agent):
    for handler in (EDIT, DELETE + UPSERT):
        assert outcome(agent, handler, position(agent), scope="note/3") == "out_of_scope"
        assert write(agent, checked() | grant_for("note/**").attempt(), handler)["outcome"] == UNREAD


@pytest.mark.matrix
def test_a_new_row_and_an_adoption_need_no_grant_for_the_row(agent):
    create = "INSERT INTO comments VALUES (97, NULL);" + CHECK + edit(97, "comments") + CHECK
    assert outcome(agent, create, position(agent), scope="note/3") == OK
    unread = request(version(agent), check_positions=True)
    assert write(agent, unread, ADOPT_AND_EDIT)["outcome"] == UNREAD
    assert write(agent, unread | {"positions": position(agent)}, ADOPT_AND_EDIT)["outcome"] == OK
    assert (
        write(agent, request(version(agent)), "UPDATE comments SET note_id = 1 WHERE id = 99")["outcome"]
        == OK
    )


@pytest.mark.matrix
@pytest.mark.parametrize("key", ["", ", at timestamptz DEFAULT clock_timestamp() PRIMARY KEY"])
def test_rows_without_a_usable_key_share_a_resource_under_their_other_keys(agent, person, key):
    agent.execute(f"""
        CREATE TABLE pins (board text, note text, body text{key});
        SELECT ringfence.protect('pins', 'note/{{board}}/pins/{{note}}');
        INSERT INTO pins VALUES ('a b', NULL, '')""")
    seen, insert = position(agent), "INSERT INTO pins VALUES ('a b', NULL, 'new');"
    person.execute("UPDATE pins SET body = 'person'")
    assert run(agent, insert + "DELETE FROM pins", seen)["resources"] == ["note/a~20b/pins/~null.pins"]
    assert outcome(agent, insert, seen) == outcome(agent, "DELETE FROM pins", position(agent)) == OK


@pytest.mark.matrix
def test_a_renamed_primary_key_rejects_no_person(agent, person):
    agent.execute("ALTER TABLE comments RENAME id TO number")
    seen, handler = position(agent), "UPDATE comments SET body = body || 'x' WHERE number = 98"
    person.execute(handler)
    assert outcome(agent, handler, seen) == STALE
    assert value(agent, "SELECT body FROM comments WHERE number = 98") == "x"
