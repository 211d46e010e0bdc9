"""A row that the guard's lookup cannot see is not taken for an absent one."""

import pytest

from .support import OK, edit, grant_for, request, version, write

AS_TENANT = "SET LOCAL app.tenant = 'a';"
UPSERT = "INSERT INTO notes VALUES ({}) ON CONFLICT (id) DO UPDATE SET body = 'new';"
FILES = """CREATE TABLE files (bucket text, path text, body text, PRIMARY KEY (bucket, path));
    INSERT INTO files VALUES ('b', 'plans/a.md'), ('c/d', 'e/f'), ('b', 'odd//');
    SELECT ringfence.protect('files', 'file/{bucket}/{path}')"""


@pytest.fixture(params=["", "SET LOCAL app.tenant = '';"], ids=["visible at the end", "always hidden"])
def write_as_tenant(agent, request):
    agent.execute("""ALTER TABLE notes ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        CREATE POLICY tenant ON notes USING (current_setting('app.tenant') = 'a')""")
    return lambda attempt, handler: write(agent, attempt, AS_TENANT + handler + request.param)


@pytest.mark.matrix_except("always hidden")
def test_hidden_row_is_not_created_again(write_as_tenant):
    replace = "DELETE FROM notes WHERE id = 3; INSERT INTO notes VALUES (3);"
    add_child = "INSERT INTO comments VALUES (31, 3);"
    for handler in (UPSERT.format(3), replace, add_child, add_child + edit(3)):
        assert write_as_tenant(request(None, "note/3"), handler)["outcome"] == "stale_version"
        assert write_as_tenant(request(None, "notes"), handler)["outcome"] == "out_of_scope"


@pytest.mark.matrix_except("always hidden")
def test_hidden_row_is_created_versioned_and_deleted(agent, person, write_as_tenant):
    seen = version(agent, "note/01")
    person.execute(AS_TENANT + edit(1))
    for attempt in (request(seen), request(seen, "note/01", grant=grant_for("note/**").claims)):
        assert write_as_tenant(attempt, edit(1))["outcome"] == "stale_version"
    assert write_as_tenant(request(seen + 1), "DELETE FROM comments WHERE id = 11;")["version"] == seen + 2
    assert write_as_tenant(request(seen, "note/2"), "DELETE FROM notes WHERE id = 2;")["version"] is None

    for resource, note in [("note/2", 2), ("notes", 9)]:
        created = write_as_tenant(request(None, resource), UPSERT.format(note) + edit(note))
        assert (created["outcome"], created["version"]) == (OK, version(agent, f"note/{note}"))


@pytest.mark.matrix
def test_any_key_can_contain_a_slash(agent):
    agent.execute(FILES)
    for bucket, path in [("b", "plans/a.md"), ("c/d", "e/f")]:
        resource, update = f"file/{bucket}/{path}", f"UPDATE files SET body = 'x' WHERE path = '{path}'"
        assert write(agent, request(None, resource), update)["outcome"] == "stale_version"
        seen = version(agent, resource)
        assert write(agent, request(seen, resource), update)["version"] == seen + 1
    assert version(agent, "file/b/plans/other.md") is None


def test_key_that_its_id_does_not_reveal_is_not_overwritten(agent):
    agent.execute(FILES)
    update = "UPDATE files SET body = 'x' WHERE path = 'odd//'"
    assert write(agent, request(None, "file/b/odd"), update)["outcome"] == "stale_version"
