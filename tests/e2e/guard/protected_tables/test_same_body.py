"""A rejected body that is sent again passes, unless it changes a column that another writer has changed."""

import pytest

from guard.sql.support import value

from .common_write import ITEMS, UPDATE, send
from .shop import STALE, checked, position
from .support import OK, admit, guarded, transaction, write

TICKETS = """
    CREATE TABLE tickets (id integer PRIMARY KEY, state text DEFAULT 'open', title text DEFAULT '',
        views integer DEFAULT 0, seen integer DEFAULT 0, revision integer DEFAULT 0,
        label text GENERATED ALWAYS AS (state || title) STORED);
    CREATE TABLE tags (id serial PRIMARY KEY, ticket integer, name text);
    INSERT INTO tickets SELECT generate_series(1, 2);
    INSERT INTO tags (ticket) VALUES (1), (2);
    SELECT ringfence.protect('tickets', 'product/{id}', '{seen}', '{views}', generated => '{revision}');
    SELECT ringfence.protect('tags', 'product/{ticket}');"""
WRITER = "writer=" + "a" * 32
TAG = "INSERT INTO tags (ticket) VALUES (1)"


def update(assignments):
    return f"UPDATE tickets SET {assignments}, seen = seen + 1, revision = revision + 1 WHERE id = 1;"


CLOSE, RETITLE = update("state = 'closed'"), update("title = title || 'x'")
SAVE = update("state = 'closed', title = ''")


@pytest.fixture(autouse=True)
def old(agent):
    agent.execute(TICKETS)
    return position(agent)


def resent(agent, old, *items, **fields):
    header = ",".join([old, f"product/1={position(agent)}", f"product/1;body={old}", *items, WRITER])
    return checked(header, resource="product/1") | fields


@pytest.mark.matrix_except("other_column", "same_column")
@pytest.mark.parametrize(
    ("change", "handler", "expected"),
    [
        (RETITLE, CLOSE, OK),
        (CLOSE, CLOSE, OK),
        (update("views = 1"), SAVE, OK),
        (TAG, update("state = state"), OK),
        ("UPDATE tags SET name = 'a'", CLOSE, OK),
        (RETITLE, SAVE, STALE),
        (update("views = 1"), update("views = 0"), STALE),
        (TAG, CLOSE, STALE),
        (RETITLE, "DELETE FROM tags WHERE ticket = 1", STALE),
        ("UPDATE tags SET ticket = 1", CLOSE, STALE),
        ("TRUNCATE tags", CLOSE, STALE),
        ("ALTER TABLE tickets ADD body text;" + update("title = 'a', body = 'b'"), CLOSE, STALE),
    ],
    ids=str.split(
        "other_column same_value independent no_change other_table "
        "same_column same_independent insertion deletion move truncation new_column"
    ),
)
def test_only_a_change_of_the_same_column_conflicts(agent, person, old, change, handler, expected):
    person.execute(change)
    result = write(agent, resent(agent, old), handler)
    assert (result["outcome"], "same_body" in result) == (expected, expected == STALE)


@pytest.mark.matrix
def test_rejection_lists_the_changes_since_the_old_read_and_advises_no_read(agent, person, old):
    person.execute(RETITLE)
    result = write(agent, resent(agent, old), SAVE)
    assert "tickets.title" in result["changes"][0]["edits"][0]["columns"]
    assert "`If-Match`" in result["detail"] and "`retry_on_conflict`" in result["detail"]
    assert "own URL" not in result["detail"]


def test_write_that_only_updates_its_own_row_is_checked(agent, person):
    agent.execute(ITEMS)
    for expected in (STALE, STALE, OK):
        old = position(agent)
        person.execute(UPDATE if expected == STALE else "SELECT")
        with transaction(agent) as result:
            header = f"{old},item/1={position(agent)},item/1;body={old},{WRITER}"
            send(agent, header, lambda: agent.execute(UPDATE))
        assert result["outcome"] == expected


@pytest.mark.matrix
def test_early_check_stops_the_handler(agent, person, old):
    person.execute(RETITLE)
    with guarded(agent, resent(agent, old)) as result:
        agent.execute(CLOSE + "SELECT ringfence.checkpoint()")
        agent.execute(SAVE + "SELECT ringfence.checkpoint()")
        pytest.fail("the handler was not stopped")
    assert result["same_body"]


@pytest.mark.matrix
def test_conflict_does_not_reach_an_approver(agent, person, old):
    person.execute(RETITLE)
    attempt = resent(agent, old, summary=True)
    attempt["grant"]["scopes"] = [entry | {"apr": ["*"]} for entry in attempt["grant"]["scopes"]]
    assert write(agent, attempt, SAVE)["same_body"]
    assert write(agent, attempt, CLOSE)["outcome"] == "approval_required"


@pytest.mark.matrix
def test_sum_stands_only_for_the_columns_that_changed_after_the_old_read(agent, person):
    person.execute(update("state = 'new'") + TAG)
    old = position(agent)
    person.execute(RETITLE * 3 + "SELECT ringfence.compact('product/1')")
    assert value(agent, "SELECT count(*) FROM ringfence.changes WHERE resource = 'product/1'") == 1

    assert write(agent, resent(agent, old), SAVE)["outcome"] == STALE
    assert write(agent, resent(agent, old), CLOSE)["outcome"] == OK


@pytest.mark.matrix
def test_sum_keeps_a_change_that_committed_after_a_newer_one(agent, person, connect):
    agent.execute(TAG)
    with person.transaction():
        person.execute("UPDATE tags SET name = 'slow' WHERE id = 1")
        other = connect()
        other.execute("UPDATE tags SET name = 'fast' WHERE id = 3")
        old = position(agent)
    person.execute("SELECT ringfence.compact('product/1')")
    assert write(agent, resent(agent, old), "UPDATE tags SET name = NULL WHERE id = 1")["same_body"]


@pytest.mark.matrix
def test_record_of_a_whole_table_has_its_columns(agent, person):
    person.execute("INSERT INTO tickets SELECT generate_series(3, 1100)")
    old = position(agent)
    person.execute("UPDATE tickets SET title = 'x'")
    assert write(agent, resent(agent, old), SAVE)["outcome"] == STALE
    assert write(agent, resent(agent, old), CLOSE)["outcome"] == OK


@pytest.mark.matrix
def test_own_change_counts_only_for_an_outdated_copy(agent, old):
    assert write(agent, resent(agent, old), RETITLE)["outcome"] == OK
    assert write(agent, resent(agent, old, f"product/1;0={old}"), SAVE)["same_body"]
    assert write(agent, resent(agent, old), SAVE)["outcome"] == OK


@pytest.mark.matrix
def test_position_of_another_epoch_conflicts(agent, old):
    foreign = "0" * 20 + old[20:]
    assert write(agent, resent(agent, old, f"product/1;body={foreign}"), CLOSE)["same_body"]


def test_external_effect_is_checked_against_the_old_position(agent, person, old):
    for change, expected in (("SELECT", OK), (RETITLE, STALE)):
        person.execute(change)
        with transaction(agent) as result, agent.transaction(force_rollback=True):
            admit(agent, resent(agent, old, deadline_ms=1000))
        assert result["outcome"] == expected
