"""Setting a column of `soft_delete` is a deletion for rules, summaries and approvals."""

import psycopg
import pytest

from guard.sql.support import value

from .inventory import HELD, PRICE, STALE, Inventory, approved, counts
from .shop import position
from .support import OK
from .test_row_rules import CHECK, FORBIDDEN, bulk, hold, with_and_without_summary

SETUP = """
    ALTER TABLE devices ADD deleted_at timestamptz; UPDATE devices SET deleted_at = now() WHERE id = 3;
    CREATE TABLE labels (id serial PRIMARY KEY, device int REFERENCES devices ON DELETE CASCADE, gone bool);
    INSERT INTO labels (device, gone) VALUES (1, NULL), (2, false), (2, true), (NULL, false), (NULL, true);
    SELECT ringfence.protect('devices', 'device/{id}', show => '{name}', soft_delete => '{deleted_at}');
    SELECT ringfence.protect('labels', 'device/{device}', soft_delete => '{gone}')"""
HIDE = "UPDATE devices SET deleted_at = now() WHERE id = 1"
RESTORE = "UPDATE devices SET deleted_at = NULL WHERE id = "
ACTIONS = {
    HIDE: {"delete"},
    f"{PRICE}; {HIDE}; {PRICE}": {"delete"},
    "DELETE FROM devices WHERE id = 3": {"delete"},
    "DELETE FROM devices WHERE id = 2; INSERT INTO devices (id, deleted_at) VALUES (2, now())": {"delete"},
    f"{RESTORE}3": {"edit", "create"},
    f"{HIDE}; {RESTORE}1": {"edit"},
    "UPDATE devices SET deleted_at = '2020-01-01' WHERE id = 3": {"edit"},
    PRICE: {"edit"},
    "INSERT INTO devices (deleted_at) VALUES (now())": {"create"},
    "UPDATE labels SET gone = true WHERE id = 1": {"edit", "delete"},
    "UPDATE labels SET gone = true WHERE id = 2": {"edit", "delete"},
    "UPDATE labels SET gone = false WHERE id = 1": {"edit"},
    "UPDATE labels SET gone = false WHERE id = 3": {"edit", "create"},
    "UPDATE labels SET gone = NOT gone WHERE device = 2": {"edit"},
    "UPDATE labels SET gone = NOT gone WHERE device IS NULL": {"edit", "create", "delete"},
}


@pytest.fixture
def inventory(agent):
    inventory = Inventory(agent)
    agent.execute(SETUP)
    return inventory


def positions(agent):
    return {"check_positions": True, "positions": position(agent)}


@pytest.mark.matrix
@with_and_without_summary
def test_rules_see_the_net_effect(inventory, agent, summary):
    def is_denied(handler, action):
        attempt = bulk(inventory, hold(action, deny=True), summary=summary, **positions(agent))
        with agent.transaction(force_rollback=True):
            outcome = inventory.run(attempt, handler)["outcome"]
        assert outcome in (OK, FORBIDDEN), handler
        return outcome == FORBIDDEN

    for handler, actions in ACTIONS.items():
        assert {it for it in ("create", "edit", "delete") if is_denied(handler, it)} == actions, handler


@pytest.mark.matrix_except("at the end")
@pytest.mark.parametrize("end", ["", CHECK], ids=["at the end", "at a commit"])
def test_the_fast_path_does_not_skip_a_soft_delete(inventory, agent, end):
    def run(handler):
        rule = hold("delete", deny=True)
        attempt = bulk(inventory, rule, resource="device/1", action="edit", **positions(agent))
        return inventory.run(attempt, handler + end)["outcome"]

    notices = []
    agent.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    probe = "DO $$ BEGIN RAISE NOTICE '%', ringfence.state('plain_subject') IS NOT NULL; END $$"
    # The first write stamps the tables.
    assert run(PRICE) == OK
    assert run(f"UPDATE devices SET cents = 1 WHERE id = 1; {probe}; {HIDE}") == FORBIDDEN
    assert notices == ["t"]


@pytest.mark.matrix_except("plain")
@with_and_without_summary
def test_an_approver_sees_a_deletion(inventory, summary):
    attempt = bulk(inventory, hold("delete"), summary=summary)
    result = inventory.run(attempt, HIDE)
    assert result["outcome"] == HELD
    assert result["summary"]["title"] == ("Delete device core-1" if summary else "Delete device/1")
    assert counts(result["summary"]) == {"devices": (0, 0, 1)}

    statement = approved(attempt, result)
    assert inventory.run(statement, HIDE.replace("id = 1", "id = 2"))["outcome"] == STALE
    if summary:
        assert inventory.run(statement, f"{PRICE}; {HIDE}")["outcome"] == STALE
    assert inventory.run(statement, HIDE)["outcome"] == OK


def test_a_renamed_column_stops_only_agents(inventory, agent, person):
    agent.execute("ALTER TABLE devices RENAME deleted_at TO removed_at")
    person.execute(PRICE)
    with pytest.raises(psycopg.DatabaseError, match="lost a column of soft_delete"):
        inventory.run(bulk(inventory), "UPDATE devices SET removed_at = now()")


@pytest.mark.matrix
def test_a_column_that_cannot_show_a_deletion_is_rejected(inventory, agent):
    agent.execute("ALTER TABLE devices ADD until timestamp NOT NULL DEFAULT 'infinity'")
    for arguments, problem in [
        ("soft_delete => '{missing}'", "does not exist"),
        ("soft_delete => '{name}'", "must be a boolean"),
        ("soft_delete => '{until}'", "can be null"),
        ("soft_delete => '{seen}', ignore => '{seen}'", "is ignored"),
    ]:
        with pytest.raises(psycopg.DatabaseError, match=problem):
            agent.execute(f"SELECT ringfence.protect('devices', 'device/{{id}}', {arguments})")


@pytest.mark.matrix
def test_protect_schema_names_the_column_and_a_refresh_keeps_it(agent):
    agent.execute("CREATE SCHEMA shop; CREATE TABLE shop.orders (id integer PRIMARY KEY, gone boolean)")
    protect = "SELECT is_changed FROM ringfence.protect_schema('shop', schema => 'shop', soft_delete => '%s')"
    try:
        lists = ("{}", "{orders.gone}", "{orders.gone}")
        assert [value(agent, protect % listed) for listed in lists] == [True, True, False]
        agent.execute("ALTER TABLE shop.orders ADD total integer; SELECT ringfence.refresh_protections()")
        installed = "SELECT ringfence.describe_tables('{shop.orders}') #> '{0,installed,soft_delete}'"
        assert value(agent, installed) == ["gone"]
    finally:
        agent.execute("SELECT ringfence.unprotect('shop.orders'); DROP SCHEMA shop CASCADE")
