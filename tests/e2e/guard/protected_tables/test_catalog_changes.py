"""A table's stamp and a connection's list of tables hide no change of the catalog."""

import pytest

from guard.sql.support import value

from .common_write import ITEMS, UPDATE, attempt_with, common_write, read, send
from .shop import STALE
from .support import OK, grant_for, observe, transaction, write

DENIED = "action_not_permitted"
UNSEEN_EDITS = {
    "disabled trigger": f"""ALTER TABLE items DISABLE TRIGGER USER; {UPDATE}
        ALTER TABLE items ENABLE TRIGGER USER""",
    "rewrite": "ALTER TABLE items ALTER cents TYPE bigint USING 7",
}


@pytest.fixture(autouse=True)
def stamped(agent):
    agent.execute(ITEMS)
    assert [common_write(agent)["outcome"] for _ in range(2)] == [OK, OK]
    assert value(agent, "SELECT stamp FROM ringfence.protected_tables WHERE family = 'item/{}'")


@pytest.mark.matrix_except("disabled trigger")
@pytest.mark.parametrize("change", UNSEEN_EDITS)
def test_an_edit_without_a_trigger_is_noticed(agent, person, change):
    positions = read(agent)
    person.execute(UNSEEN_EDITS[change])
    assert write(agent, attempt_with(positions), UPDATE)["outcome"] == STALE

    # The record of that rejection has stored the table's new layout.
    assert [common_write(agent)["outcome"] for _ in range(2)] == [OK, OK]


@pytest.mark.matrix
def test_such_an_edit_is_also_noticed_after_the_admission(agent, person):
    result = common_write(agent, before_handler=lambda: person.execute(UNSEEN_EDITS["disabled trigger"]))
    assert result["outcome"] == STALE


@pytest.mark.matrix
def test_a_receipt_admits_that_it_may_lack_a_new_column(agent, person):
    person.execute("ALTER TABLE items ADD name text")
    for _ in range(2):
        [change] = common_write(agent)["written"]["changes"]
        assert change["is_incomplete"]


def test_a_new_deferred_trigger_runs_before_the_checks(agent, person):
    person.execute("""CREATE FUNCTION spread() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN UPDATE items SET cents = 9 WHERE id = 2; RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER spread AFTER UPDATE ON items DEFERRABLE INITIALLY DEFERRED
            FOR EACH ROW WHEN (NEW.id = 1) EXECUTE FUNCTION spread()""")
    observe(person, grant_for("item/1"))
    for _ in range(2):
        positions = read(agent)
        with transaction(agent) as result:
            send(agent, positions, lambda: agent.execute(UPDATE))
            pytest.fail("the guard has stored a response that the commit would reject")
        assert result["outcome"] == "out_of_scope"


def test_a_new_table_is_rejected_at_once(agent, person):
    person.execute("CREATE TABLE stock AS SELECT 1 AS n")
    assert common_write(agent, f"{UPDATE} UPDATE stock SET n = 2")["outcome"] == DENIED
    assert common_write(agent, f"{UPDATE} INSERT INTO stock VALUES (2)")["outcome"] == OK


def test_a_table_that_has_lost_its_triggers_is_rejected_although_it_is_not_on_the_list(agent, person):
    person.execute("DROP TRIGGER ringfence_record ON notes")
    handler = f"{UPDATE} UPDATE notes SET body = 'lost' WHERE id = 1"
    assert [common_write(agent, handler)["outcome"] for _ in range(2)] == ["busy", DENIED]


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("statement", "outcome"), [("INSERT INTO {} VALUES (2)", OK), ("UPDATE {} SET n = 2", DENIED)]
)
def test_a_retry_decides_for_a_table_that_the_list_has_no_room_for(agent, person, statement, outcome):
    person.execute("".join(f"CREATE TABLE log_{number} AS SELECT 1 AS n;" for number in range(71)))
    unlisted = value(agent, "SELECT (ringfence.list_tables(NULL))[70]::regclass::text")
    outcomes = []
    for _ in range(2):
        # The connection's earlier update is still in its counter when the write begins.
        with agent.transaction(force_rollback=True):
            agent.execute(f"UPDATE {unlisted} SET n = n")
            outcomes.append(common_write(agent, UPDATE + statement.format(unlisted))["outcome"])
    assert outcomes == ["busy", outcome]
