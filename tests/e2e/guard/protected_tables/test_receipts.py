"""The end of a write lists its resources for its receipt."""

import json

import pytest

from guard.sql.support import value

from .shop import position
from .support import OK, admit, edit, grant_for, guarded, request, version, write

TAGS = """
    CREATE TABLE tags (id integer PRIMARY KEY, note_id integer REFERENCES notes ON DELETE CASCADE,
        name text DEFAULT '', uses integer DEFAULT 0);
    INSERT INTO tags SELECT id, 1 + (id > 2)::integer FROM generate_series(1, 102) AS id;
    SELECT ringfence.protect('tags', 'shop/tag/{id}', independent => '{uses}')"""


@pytest.fixture(params=[False, True], ids=["versions", "positions"])
def attempt(request, agent):
    """Return a function that makes an attempt on a note, with a lease on everything."""
    agent.execute(TAGS)
    return lambda note=1: attempt_on(agent, note, request.param)


def attempt_on(agent, note, has_positions):
    fields = {"check_positions": True, "positions": position(agent)} if has_positions else {}
    resource = f"note/{note}"
    return request(version(agent, resource), resource, "note/**", "shop/**", **fields)


def written(agent, attempt, handler):
    result = write(agent, attempt, handler)
    assert result["outcome"] == OK, result
    return result["written"]


def kinds(listed):
    return [(change["resource"], change["kind"]) for change in listed["changes"]]


@pytest.mark.matrix_except("positions")
def test_bulk_update_lists_each_resource_with_its_columns_and_versions(agent, attempt):
    before = {note: version(agent, f"note/{note}") for note in (1, 2, 3)}
    listed = written(
        agent, attempt(2), "UPDATE notes SET body = 'x'; UPDATE comments SET body = 'x' WHERE id < 20"
    )

    assert listed["changes"] == [
        {
            "resource": f"note/{note}",
            "kind": "edited",
            "columns": ["comments.body", "notes.body"] if note == 1 else ["notes.body"],
            "replaced_version": str(before[note]),
            "version": str(version(agent, f"note/{note}")),
        }
        for note in (2, 1, 3)
    ]
    assert "change_count" not in listed
    assert listed["transaction"].startswith(position(agent).split(".")[0])


@pytest.mark.matrix_except("versions")
def test_cascade_and_insert_are_listed_and_a_part_is_an_edit(agent, attempt):
    handler = """DELETE FROM notes WHERE id = 1; INSERT INTO notes VALUES (4);
        DELETE FROM comments WHERE id = 21; SET CONSTRAINTS ALL IMMEDIATE"""
    changes = {change.pop("resource"): change for change in written(agent, attempt(), handler)["changes"]}

    deleted = dict.fromkeys(["note/1", "shop/tag/1", "shop/tag/2"], "deleted")
    assert {name: each["kind"] for name, each in changes.items()} == deleted | {
        "note/2": "edited",
        "note/4": "created",
    }
    assert changes["note/2"]["deleted"] == ["comments"]
    assert changes["note/4"] == {"kind": "created", "version": str(version(agent, "note/4"))}
    assert "version" not in changes["shop/tag/1"]


@pytest.mark.matrix
def test_large_write_has_its_count_and_scopes(agent, attempt):
    full = written(agent, attempt(), edit(1) + "UPDATE tags SET name = 'x' WHERE id <= 63")
    assert len(full["changes"]) == 64 and "change_count" not in full

    partial = written(agent, attempt(2), "DELETE FROM notes WHERE id = 2")
    assert len(partial["changes"]) == 64 and kinds(partial)[0] == ("note/2", "deleted")
    assert (partial["change_count"], partial["change_scopes"]) == (101, ["note/2/**", "shop/tag/**"])


@pytest.mark.matrix
def test_independent_and_unknown_columns_are_marked_and_ignored_ones_are_left_out(agent, attempt):
    handler = "UPDATE tags SET uses = 1, name = CASE id WHEN 2 THEN 'x' ELSE name END WHERE id <= 2"
    changes = written(agent, attempt(), handler)["changes"]
    assert [change.get("is_independent") for change in changes] == [True, None]
    assert written(agent, attempt(), "UPDATE notes SET last_seen = DEFAULT, body = body") is None

    agent.execute("ALTER TABLE tags ADD color text")
    # The first write after a migration advances the versions.
    write(agent, attempt(), "SELECT")
    [change] = written(agent, attempt(), "UPDATE tags SET name = 'y', color = 'red' WHERE id = 1")["changes"]
    assert change["is_incomplete"]


@pytest.mark.matrix
def test_changes_that_are_checked_twice_are_listed_once(agent, attempt):
    twice = "UPDATE tags SET name = name || 'x' WHERE id = 1; SET CONSTRAINTS ALL IMMEDIATE;" * 2
    listed = written(agent, attempt(), twice)
    assert kinds(listed) == [("shop/tag/1", "edited")] and "change_count" not in listed


@pytest.mark.matrix
def test_each_commit_of_a_handler_adds_its_changes(agent, attempt):
    sent = attempt()
    agent.execute("BEGIN")
    admitted = admit(agent, sent)
    agent.execute(edit(1))
    state = admitted.commit()
    agent.execute("COMMIT AND CHAIN")
    admitted.resume(state)
    agent.execute(edit(2))
    result = admitted.finish()
    agent.execute("COMMIT")

    first, listed = state["result"]["written"], result["written"]
    assert result.get("changed") == ('["note/1", "note/2"]' if "positions" in sent else None)
    assert kinds(first) == [("note/1", "edited")]
    assert kinds(listed) == [("note/1", "edited"), ("note/2", "edited")]
    assert listed["transaction"] == first["transaction"]


@pytest.mark.matrix
def test_route_with_its_own_version_lists_the_protected_rows(agent):
    sent = grant_for("report/1", "note/**").attempt()
    with agent.transaction():
        admitted = admit(agent, sent)
        agent.execute(edit(3))
        assert kinds(admitted.finish(version=2)["written"]) == [("note/3", "edited")]


@pytest.mark.matrix_except("handler1-*")
@pytest.mark.parametrize(
    ("handler", "changed"),
    [
        ("SELECT", []),
        ("INSERT INTO notes VALUES (4);" + edit(2) + edit(1), ["note/1", "note/2"]),
        ("DELETE FROM notes WHERE id = 1", ["note/1", "shop/tag/1", "shop/tag/2"]),
    ],
)
def test_the_caller_learns_of_the_existing_resources_that_have_changed(agent, handler, changed):
    agent.execute(TAGS)
    result = write(agent, attempt_on(agent, 1, has_positions=True), handler)
    stored = value(agent, "SELECT headers FROM ringfence.operations")
    assert json.loads(result["changed"]) == changed and ["ringfence-changed", result["changed"]] in stored


@pytest.mark.matrix
def test_a_long_list_for_the_caller_is_cut(agent):
    agent.execute(TAGS + "; INSERT INTO tags SELECT generate_series(1000001, 1000060), 3")
    for tags in ("id < 1000", "id > 1000"):
        result = write(agent, attempt_on(agent, 1, True), f"UPDATE tags SET name = 'x' WHERE {tags}")
        assert 900 < len(result["changed"]) <= 1024 and json.loads(result["changed"])[-1] == "*"


@pytest.mark.matrix
def test_that_list_includes_a_nested_write(agent):
    with guarded(agent, attempt_on(agent, 1, True)) as result:
        assert write(agent, attempt_on(agent, 2, True), edit(2))["changed"] == '["note/2"]'
        agent.execute(edit(1))
    assert json.loads(result["changed"]) == ["note/1", "note/2"]


@pytest.mark.matrix_except("UPDATE*")
@pytest.mark.parametrize("handler", [edit(2), "DELETE FROM notes WHERE id = 2"])
def test_an_outdated_copy_conflicts_only_as_the_routes_resource(agent, handler):
    before, writer = position(agent), f"writer={'1' * 32}"

    def outcome(resource, handler, *items):
        attempt = grant_for("note/**").attempt(compare=True, check_positions=True)
        positions = ", ".join([before, *items, writer])
        return write(agent, attempt | {"resource": resource, "positions": positions}, handler)["outcome"]

    assert outcome("note/1", handler) == OK
    save, outdated = (
        "INSERT INTO notes VALUES (2) ON CONFLICT (id) DO UPDATE SET body = 'y'",
        f"note/2;0={before}",
    )
    assert outcome("note/2", save, outdated) == "stale_version"
    assert [outcome("note/1", save, outdated), outcome("note/2", save, f"old-{outdated}")] == [OK, OK]


@pytest.mark.matrix
def test_name_that_is_no_resource_id_is_only_counted(agent):
    agent.execute(
        "CREATE TABLE files (path text PRIMARY KEY); SELECT ringfence.protect('files', 'file/{path}')"
    )
    sent = grant_for("file").attempt(action="create", compare=True)
    listed = written(agent, sent, "INSERT INTO files VALUES ('a'), (repeat('a/', 20) || 'b')")
    assert (kinds(listed), listed["change_count"], listed["change_scopes"]) == (
        [("file/a", "created")],
        2,
        ["file/**"],
    )
