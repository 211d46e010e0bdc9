"""`checkpoint` raises the rejection that the end of the write would, and passes what that would pass."""

import random

import pytest
from psycopg.errors import LockNotAvailable

from guard.sql.support import value

from .shop import SHOP, STALE, UNREAD, checked, position
from .support import OK, admit, edit, grant_for, guarded, observe, request, transaction, version, write

CHECK = "SELECT ringfence.checkpoint();"
EDIT = "UPDATE products SET price = price + 1 WHERE id = 1;"
SALE = "UPDATE products SET quantity = quantity - 1 WHERE id = 1;"
SHELVE = "UPDATE stock SET shelf = shelf + 1 WHERE id = 1;"
LOCKS = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"


@pytest.fixture(autouse=True)
def seen(agent):
    agent.execute(SHOP)
    return position(agent)


def early(agent, attempt, handler):
    """Return the result of a handler and its checks, without those at the end of the write."""
    with transaction(agent) as result, agent.transaction(force_rollback=True):
        admit(agent, attempt)
        agent.execute(handler + CHECK)
    return result


def price(number):
    return f"UPDATE products SET price = price + 1 WHERE id = {number};"


@pytest.mark.matrix_except("*-fields0-*")
@pytest.mark.parametrize(
    ("change", "handler", "fields", "outcome"),
    [
        (SHELVE, EDIT, {}, STALE),
        (EDIT, "DELETE FROM products WHERE id = 1;", {}, STALE),
        ("DELETE FROM stock WHERE id = 1", "INSERT INTO stock VALUES (1);", {}, STALE),
        ("DELETE FROM products WHERE id = 1", "INSERT INTO products VALUES (1);", {}, STALE),
        (EDIT, price(2) + CHECK + SHELVE, {}, STALE),
        ("SELECT", EDIT, {"positions": ""}, UNREAD),
        ("SELECT", SALE, {"disregards_independent": True}, "action_not_permitted"),
        (EDIT, EDIT + "INSERT INTO comments VALUES (13, 1);", {}, "out_of_scope"),
    ],
)
def test_rejection_is_that_of_the_end(agent, person, seen, change, handler, fields, outcome):
    person.execute(change)
    attempt = checked(seen, **fields)
    result = early(agent, attempt, handler)
    assert result["outcome"] == outcome
    assert result == write(agent, attempt, handler.replace(CHECK, ""))


def test_subject_that_changes_during_the_write_is_stale(agent, person):
    with transaction(agent) as result:
        admit(agent, request(version(agent), "note/1", "note/2"))
        person.execute(edit(11, "comments"))

        # The change may be this handler's own on a second connection, which only the end can report.
        agent.execute(CHECK)
        agent.execute(edit(2))
        result["is_reached"] = True
        agent.execute(CHECK)
        pytest.fail("the handler has continued")
    assert (result["outcome"], result["version"], result["is_reached"]) == (STALE, version(agent), True)


@pytest.mark.matrix_except("edit")
@pytest.mark.parametrize(
    "steps",
    [
        ["INSERT INTO comments VALUES (91, 9)", "INSERT INTO notes VALUES (9)"],
        ["INSERT INTO notes VALUES (9)", edit(9), "INSERT INTO comments VALUES (91, 9)"],
        ["INSERT INTO notes VALUES (9)", "DELETE FROM notes WHERE id = 9", "INSERT INTO notes VALUES (9)"],
        ["INSERT INTO notes VALUES (9)", "INSERT INTO comments VALUES (91, NULL)"],
    ],
    ids=["child first", "edit", "insert again", "null key"],
)
def test_creation_can_take_several_commits(agent, steps):
    """The write has no position, and its grant does not cover the new resource."""
    result = write(agent, checked(), "".join(f"{step}; {CHECK}" for step in steps))
    assert (result["outcome"], result["created"]) == (OK, "note/9")


@pytest.mark.matrix
def test_positions_decide_about_a_subject_that_the_write_changes_later(agent, person, seen):
    with guarded(agent, checked(seen, resource="product/1", disregards_independent=True)) as result:
        person.execute(SALE)
        agent.execute(price(2) + CHECK + EDIT + CHECK)
    assert result["outcome"] == OK


def test_end_of_the_write_checks_everything_again(agent, person, seen):
    with guarded(agent, checked(seen)) as result:
        agent.execute(EDIT + CHECK)
        person.execute(SHELVE)
    assert result["outcome"] == STALE

    assert (
        write(agent, checked(), "INSERT INTO comments VALUES (91, 9);" + CHECK)["outcome"] == "out_of_scope"
    )


@pytest.mark.matrix
def test_rollback_to_a_savepoint_undoes_a_check(agent, person, seen):
    person.execute(EDIT)
    undone = f"SAVEPOINT own; {price(2)} {CHECK} {EDIT} ROLLBACK TO own;"
    assert write(agent, checked(seen), undone + CHECK)["outcome"] == OK
    assert early(agent, checked(seen), undone + EDIT)["outcome"] == STALE

    with guarded(agent, checked(seen)):
        before = value(agent, LOCKS)
        agent.execute(undone)
        assert value(agent, LOCKS) == before
        agent.execute(price(2) + CHECK)
        assert value(agent, LOCKS) == before + 1


@pytest.mark.matrix
def test_nested_write_does_not_hide_the_changes_of_the_enclosing_one(agent, person, seen):
    person.execute(EDIT)
    with transaction(agent) as result:
        admit(agent, outer := checked(seen))
        agent.execute(EDIT)
        inner = outer | {"key": "inner", "resource": "product/all"}
        assert write(agent, inner, price(2) + CHECK)["outcome"] == OK
        agent.execute(CHECK)
        pytest.fail("the handler has continued")
    assert result["resources"] == ["product/1"]


@pytest.mark.matrix
def test_check_outside_a_guarded_write_does_nothing(person):
    with person.transaction():
        person.execute(EDIT + CHECK)
        assert value(person, LOCKS) == 0


@pytest.mark.matrix
def test_second_agent_on_a_resource_stops_at_its_check(agent, connect, seen):
    """The two change different rows, so without the lock both would continue, and one would fail late."""
    other = connect()
    attempt = checked(seen)
    observe(agent, grant_for("product/**", "offer/**"))
    second = attempt | {"key": "second", "resource": "product/all"}

    with guarded(agent, attempt) as result:
        agent.execute(EDIT + CHECK)
        with other.transaction(force_rollback=True):
            admit(other, second)
            other.execute(price(2) + CHECK + SHELVE)
            with pytest.raises(LockNotAvailable):
                other.execute(CHECK)
    assert result["outcome"] == OK


@pytest.mark.matrix
def test_checks_take_64_locks_in_all_and_delay_no_other_write(agent, connect):
    agent.execute("INSERT INTO products SELECT generate_series(5, 200)")
    attempt = checked(position(agent))
    observe(agent, grant_for("product/**", "offer/**"))
    other, second = connect(), attempt | {"key": "second", "resource": "product/all"}

    with guarded(agent, attempt) as result:
        before = value(agent, LOCKS)
        agent.execute("".join(price(number) + CHECK for number in (2, 2, *range(2, 101))))
        assert value(agent, LOCKS) == before + 64
        assert write(other, second, "UPDATE products SET price = 0 WHERE id > 100")["outcome"] == OK
    assert result["outcome"] == OK


STATEMENTS = [
    "INSERT INTO notes VALUES ({id}) ON CONFLICT DO NOTHING;",
    "INSERT INTO notes VALUES ({id}) ON CONFLICT (id) DO UPDATE SET body = 'again';",
    "INSERT INTO comments VALUES ({id}, {id}) ON CONFLICT DO NOTHING;",
    "UPDATE notes SET body = body || 'x' WHERE id = {id};",
    "UPDATE notes SET body = body WHERE id = {id};",
    "UPDATE notes SET id = 9 WHERE id = {id} AND NOT EXISTS (SELECT FROM notes WHERE id = 9);",
    "DELETE FROM notes WHERE id = {id};",
    "DELETE FROM comments WHERE note_id = {id};",
]


@pytest.mark.matrix
def test_random_handler_that_passes_at_the_end_passes_each_check(agent, person, seen):
    person.execute("ALTER TABLE comments DROP CONSTRAINT comments_note_id_fkey;" + edit(2))
    choices, outcomes = random.Random(0), set()
    for _ in range(300):
        steps = [each.format(id=choices.choice([1, 2, 8, 9])) for each in choices.choices(STATEMENTS, k=4)]
        grant = grant_for("any", *choices.choice([["note/**"], ["note/1"]]))
        attempt = grant.attempt(compare=True, check_positions=True, positions=choices.choice([seen, ""]))

        with agent.transaction(force_rollback=True):
            early_outcome = early(agent, attempt, CHECK.join(steps))["outcome"]
            final_outcome = write(agent, attempt, "".join(steps))["outcome"]
        assert early_outcome == OK or final_outcome != OK, steps
        outcomes.add(early_outcome)
    assert outcomes == {OK, STALE, UNREAD, "out_of_scope"}
