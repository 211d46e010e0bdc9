"""The triggers name a row as its routes do."""

import pytest
from ringfence.names import resource_id

from .support import OK, edit, grant_for, request, version, write

UUID = "0a1b2c3d-0000-4000-8000-00000000000f"
NAMES = ["plain", "a b", "a~20b", "it's", "%", "{}", "**", "..", ".x", "a\n", "a\\b", "a/b", "a//b",
    "/c", "d/", "\u00e9", "o\u0301", "\U0001f600", "x" * 128, "x" * 129, "\u00fc" * 50]  # fmt: skip


def protect_items(database, key_type):
    database.execute(f"""CREATE TABLE items ("Key" {key_type}, body text);
        SELECT ringfence.protect('items', 'item/{{Key}}')""")


def test_text_keys_are_escaped_as_in_the_sdk(agent):
    protect_items(agent, "varchar(200) PRIMARY KEY")
    for name in NAMES:
        resource = resource_id(f"item/{name}")
        assert version(agent, resource) is None
        agent.execute("DELETE FROM items")
        agent.execute("INSERT INTO items VALUES (%s)", [name])
        seen = version(agent, resource)
        assert seen, name
        assert write(agent, request(seen, resource), "UPDATE items SET body = 'x'")["version"] == seen + 1


def test_no_key_rejects_a_person(person):
    protect_items(person, "text")
    for name in (None, "", "/", "/".join(map(str, range(3000)))):
        person.execute("INSERT INTO items VALUES (%s)", [name])
    assert person.execute("UPDATE items SET body = 'x'").rowcount == 4


@pytest.mark.parametrize(
    ("key_type", "key"),
    [
        ("uuid", UUID),
        ("date", "2027-01-02"),
        ("char(9)", "ab"),
        ("numeric(5)", "-7"),
        ("tag", "a"),
        ("citext", "a"),
    ],
)
def test_session_settings_do_not_change_a_name(agent, person, key_type, key):
    agent.execute("CREATE TYPE letter AS ENUM ('a'); CREATE DOMAIN tag AS letter")
    if key_type == "citext":
        agent.execute("CREATE EXTENSION citext")
    protect_items(agent, key_type)
    agent.execute(f"INSERT INTO items VALUES ('{key.upper() if key_type == 'citext' else key}')")
    seen = version(agent, f"item/{key}")
    person.execute("SET DateStyle = German; SET search_path = ''; UPDATE public.items SET body = 'x'")
    assert version(agent, f"item/{key}") == seen + 1
    assert version(agent, "item/other") is None


def test_other_spelling_has_the_version_and_needs_the_lease_of_the_row(agent, person):
    seen, subtree = version(agent, "note/01"), grant_for("note/**").claims
    person.execute(edit(1))
    assert write(agent, request(seen, "note/01", grant=subtree))["outcome"] == "stale_version"
    assert write(agent, request(seen + 1, "note/01"))["outcome"] == "out_of_scope"
    assert write(agent, request(seen + 1, "note/01", grant=subtree))["version"] == seen + 2


def test_resource_below_a_text_key_is_not_protected(agent):
    protect_items(agent, "text")
    result = write(agent, request(7, "item/a/settings"), "")
    assert (result["outcome"], result["protected"]) == (OK, False)
