"""Within one epoch, a resource that still has the version of its direct read does not conflict."""

import psycopg
import pytest

from guard.sql.support import value

from .shop import SHOP, STALE, UNREAD, checked, direct_read, position
from .support import OK, admit, guarded, transaction, version, write

CHECK = "SELECT ringfence.checkpoint();"
EDIT = "UPDATE products SET price = price + 1 WHERE id = 1;"
SALE = "UPDATE products SET quantity = quantity - 1 WHERE id = 1;"
SHELVE = "UPDATE stock SET shelf = shelf + 1 WHERE id = 1;"
DELETE = "DELETE FROM products WHERE id = 1;"
UUID = "0a1b2c3d-0000-4000-8000-00000000000f"
WRITER = "writer=" + "a" * 32
on_both_routes = pytest.mark.parametrize("resource", ["product", "product/1"])


@pytest.fixture(autouse=True)
def shop(agent):
    agent.execute(SHOP)


@pytest.fixture
def read(agent, person, connect):
    """The direct read of an edited row, whose position misses the edit because of open transactions."""
    for _ in range(9):
        connect().execute("BEGIN; SELECT txid_current()")
    person.execute(EDIT)
    return direct_read(agent, "product/1")


def outcome(agent, handler, *items, **fields):
    return write(agent, checked(*items, **fields), handler)["outcome"]


def if_match(agent):
    return {"resource": "product/1", "expected_versions": [str(version(agent, "product/1"))]}


def approved(attempt, statement):
    attempt["grant"]["scopes"][0]["apr"] = ["*"]
    if statement is None:
        return attempt
    operation = {"requested_by": "planner", "operation": attempt["key"], "exp": 2**40}
    return attempt | {"approval": attempt | operation | statement}


@pytest.mark.matrix
def test_direct_read_has_a_version_unless_the_row_is_absent(agent):
    with agent.transaction():
        # Autovacuum would move the position between two snapshots.
        agent.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        seen, present = position(agent), version(agent, "product/1")
        assert direct_read(agent, "product/1") == f"product/1={seen},product/1;{present}={seen}"
        assert direct_read(agent, "product/9") == f"product/9={seen}"


@pytest.mark.matrix_except("UPDATE*-product")
@on_both_routes
@pytest.mark.parametrize("handler", [EDIT, EDIT + CHECK + SHELVE + SALE + CHECK, DELETE + CHECK])
def test_unchanged_version_excuses_a_conflict(agent, read, resource, handler):
    assert outcome(agent, handler, read.split(",")[0], resource=resource) == STALE
    assert outcome(agent, handler, read, resource=resource) == OK


@pytest.mark.matrix_except("part")
@pytest.mark.parametrize(
    "change",
    [
        SHELVE,
        SALE,
        DELETE + "INSERT INTO products VALUES (1)",
        "TRUNCATE stock",
        f"ALTER TABLE stock DISABLE TRIGGER USER; {SHELVE} ALTER TABLE stock ENABLE TRIGGER USER",
        "SELECT ringfence.protect('stock', 'product/{id}', ignore => '{shelf}')",
        "SELECT ringfence.skip_versions(); UPDATE ringfence.history SET version_floor = 0",
    ],
    ids=["part", "sale", "recreate", "truncate", "layout", "protect", "epoch"],
)
def test_version_excuses_no_later_change(agent, person, read, change):
    person.execute(change)
    assert outcome(agent, EDIT, read) == STALE
    assert outcome(agent, EDIT, direct_read(agent, "product/1")) == OK


@pytest.mark.matrix
@on_both_routes
def test_change_during_the_handler_conflicts_at_the_next_check(agent, person, read, resource):
    with guarded(agent, checked(read, resource=resource)) as result:
        agent.execute(EDIT + CHECK)
        person.execute(SHELVE)
    assert result["outcome"] == STALE


@pytest.mark.matrix
def test_compaction_keeps_the_excuse_and_makes_none(agent, person, read):
    person.execute("SELECT ringfence.compact('product/1')")
    with agent.transaction(force_rollback=True):
        assert outcome(agent, EDIT, read) == OK

    person.execute(SHELVE)
    assert outcome(agent, "SELECT ringfence.compact('product/1');" + EDIT, read) == STALE


@pytest.mark.matrix
def test_position_decides_if_the_version_differs(agent, person):
    read = direct_read(agent, "product/1")
    person.execute(SALE)
    assert outcome(agent, EDIT, read, WRITER, disregards_independent=True) == OK
    assert outcome(agent, SALE, read, WRITER) == STALE


def test_version_counts_only_with_the_position_of_its_read(agent, person):
    old = position(agent)
    person.execute(EDIT)
    direct, item = direct_read(agent, "product/1").split(",")

    assert outcome(agent, EDIT, item) == UNREAD
    assert outcome(agent, EDIT, old, item) == STALE
    assert outcome(agent, EDIT, f"product/1={old}", direct, item) == STALE

    tied = f"product/1={old},{item.split('=')[0]}={old}"
    assert outcome(agent, EDIT, tied, f"product/1;1={old}") == STALE
    assert outcome(agent, EDIT, tied, tied) == OK


@pytest.mark.matrix
def test_versions_do_not_count_as_direct_reads_but_must_be_valid(agent):
    seen = position(agent)
    for item in (f"product/1;={seen}", f"product/1;x={seen}", f";1={seen}", f"product/1;1;1={seen}"):
        assert outcome(agent, EDIT, seen, item) == "invalid_precondition"
    assert outcome(agent, EDIT, *(f"offer/{n}={seen},offer/{n};1={seen}" for n in range(64))) == OK


@pytest.mark.matrix
def test_response_of_a_write_has_no_version(agent, read):
    with agent.transaction(force_rollback=True):
        assert ";" not in admit(agent, checked(read, resource="product/1")).verdict["position"]


def test_approval_keeps_the_version_of_its_request(agent, person, read):
    def send(header, statement):
        return write(agent, approved(checked(header, resource="product/1"), statement), EDIT)["outcome"]

    assert send(read, None) == "approval_required"
    assert send(read, {"read_positions": read}) == OK
    assert send(direct_read(agent, "product/1"), {"read_positions": read}) == STALE


@pytest.mark.matrix_except("None-True")
@pytest.mark.parametrize("check_positions", [True, "direct"])
@pytest.mark.parametrize("header", [None, "", WRITER])
def test_if_match_alone_is_the_read_of_the_routes_resource(agent, header, check_positions):
    fields = if_match(agent) | {"positions": header, "check_positions": check_positions}
    assert outcome(agent, EDIT + CHECK + SHELVE, **fields) == OK
    assert outcome(agent, EDIT, **fields) == STALE


def test_if_match_alone_is_no_read_of_other_resources(agent, person):
    person.execute("INSERT INTO offers VALUES (7, 1)")
    result = write(agent, checked(**if_match(agent)), DELETE)
    assert (result["outcome"], result["resources"]) == (UNREAD, ["offer/7"])
    assert outcome(agent, EDIT + "INSERT INTO offers VALUES (8, 1)", **if_match(agent)) == OK


def test_if_match_alone_is_compared_at_every_check(agent, person):
    with transaction(agent) as early, agent.transaction(force_rollback=True):
        admit(agent, checked(**if_match(agent)))
        person.execute(SHELVE)
        agent.execute(EDIT + CHECK)

    # A deferred trigger runs after the write has ended.
    with transaction(agent) as late:
        assert outcome(agent, EDIT, **if_match(agent)) == OK
        person.execute(SHELVE)
        agent.execute(SHELVE)
    assert (early["outcome"], late["outcome"]) == (STALE, STALE)


def test_if_match_excuses_nothing_beside_a_position(agent, person):
    seen = position(agent)
    person.execute(EDIT)
    assert outcome(agent, EDIT, seen, **if_match(agent)) == STALE
    assert outcome(agent, EDIT, position(agent), check_positions="direct", **if_match(agent)) == UNREAD


def test_approval_for_if_match_alone_is_bound_to_that_version(agent, person):
    def send(statement, *items):
        return write(agent, approved(checked(*items, **if_match(agent)), statement), EDIT)["outcome"]

    def request():
        return {"expected_version": str(version(agent, "product/1"))}

    assert (send(None), send({}), send(request())) == ("approval_required", "approval_mismatch", OK)
    assert send(request() | {"read_positions": WRITER}, position(agent)) == OK

    by_version, by_position = request(), {"read_positions": position(agent)}
    person.execute(SHELVE)
    assert (send(by_version), send(by_position)) == ("approval_mismatch", STALE)


def test_a_direct_read_must_name_each_table_that_can_have_rows_of_its_resource(agent):
    agent.execute("""
        CREATE TABLE drafts (id integer PRIMARY KEY REFERENCES notes); INSERT INTO drafts VALUES (2);
        CREATE VIEW threads AS TABLE comments; CREATE VIEW latest AS TABLE threads;
        SELECT ringfence.protect('drafts', 'note/{id}')""")

    def tables(resource):
        [(families,)] = agent.execute("SELECT families FROM ringfence.begin_read(%s, true)", [resource])
        return [family["tables"] for family in families if "note" in family["pattern"]]

    usual = {"public.notes": ["notes"], "public.comments": ["comments", "latest", "threads"]}
    assert tables("note/3") == tables(None) == [usual]
    assert tables("note/2") == [usual | {"public.drafts": ["drafts"]}]

    # A guard then repeats the call without a resource.
    with pytest.raises(psycopg.DatabaseError, match="no protected table"):
        tables("other/1")
    assert value(agent, "SELECT ringfence.resource_tables('other/1')") == []


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("kind", "key", "spelled"),
    [("uuid", UUID, UUID.upper()), ("integer", "7", "07"), ("text", UUID.upper(), UUID.upper())],
)
def test_a_read_under_another_spelling_resolves_the_conflict_of_its_row(agent, person, kind, key, spelled):
    agent.execute(f"""CREATE TABLE items (id {kind} PRIMARY KEY, n integer);
        INSERT INTO items VALUES ('{key}', 0); SELECT ringfence.protect('items', 'offer/item/{{id}}')""")
    handler, resource = "UPDATE items SET n = n + 1", f"offer/item/{spelled}"
    seen, early = position(agent), direct_read(agent, resource)
    person.execute(handler)

    assert outcome(agent, handler, seen, early, resource=resource) == STALE
    assert outcome(agent, handler, seen, direct_read(agent, resource), resource=resource) == OK


@pytest.mark.matrix
def test_read_whose_response_names_its_resource_gets_no_version_of_a_later_change(agent, person):
    def finish(started):
        return agent.execute("SELECT * FROM ringfence.finish_read('note/01', %s)", [started]).fetchone()

    [(seen, started)] = agent.execute("SELECT read_position, started FROM ringfence.begin_read(NULL, true)")
    before = version(agent)
    assert finish(started) == (before, f"note/1={seen},note/1;{before}={seen}")

    person.execute("UPDATE comments SET body = 'new' WHERE note_id = 1")
    assert finish(started) == (before, f"note/1={seen}")
    person.execute("SELECT ringfence.skip_versions()")
    assert finish(started) == (None, f"note/1={seen}")
