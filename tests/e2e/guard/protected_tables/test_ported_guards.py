"""The functions that docs/reference/guard-porting.md teaches, on protected tables.

`guard/sql/test_sql_guide.py` runs that page's examples. These are the rejections that its text describes.
"""

import psycopg
import pytest

from guard.sql.grants import Grant
from guard.sql.support import judge, value

from .inventory import DELETE, HELD, PRICE, Inventory, approved
from .shop import SHOP, STALE, checked
from .support import OK, edit, grant_for, request, transaction, version

CONCLUDE = "SELECT ringfence.conclude(%s, 204, '[]', '', NULL, NULL, false)"
FINISH = "SELECT jsonb_build_object('finished', ringfence.finish(%s, 204))"
RAISE = "UPDATE products SET price = price + 1 WHERE id = 1"


def write(database, attempt, handler, ending=CONCLUDE):
    with transaction(database) as result:
        value(database, "SELECT ringfence.admit(%s)", attempt)
        database.execute(handler)
        result |= value(database, ending, attempt)
    if result["outcome"] != OK:
        value(database, "SELECT ringfence.observe(%s)", attempt["grant"])
    return result


def test_version_is_compared_and_a_rejected_write_still_fences(agent, person):
    seen = version(agent)
    attempt = request(seen)
    assert write(agent, attempt, edit(1))["version"] == seen + 1 and judge(agent, attempt) == "done"

    person.execute(edit(11, "comments"))
    result = write(agent, request(seen + 1, grant=Grant("cluster", 2, {"note/1": "x"}).claims), edit(1))
    assert (result["sqlstate"], result["version"]) == ("RF412", seen + 2)
    assert write(agent, request(seen + 2), edit(1))["outcome"] == "stale_fence"


@pytest.mark.parametrize("ending", [CONCLUDE, FINISH], ids=["protected", "own version"])
def test_end_of_the_write_checks_its_rows(agent, ending):
    for note, outcome in [(1, OK), (2, "out_of_scope"), (3, OK)]:
        fields = {"compare": ending == CONCLUDE, "expected_versions": [str(version(agent))]}
        attempt = grant_for("note/1", "note/3").attempt(**fields)
        assert write(agent, attempt, edit(note), ending)["outcome"] == outcome


def test_positions_are_checked(agent, person):
    agent.execute(SHOP)
    seen = value(agent, "SELECT ringfence.read_position()")
    person.execute(RAISE)
    assert write(agent, checked(seen), RAISE)["resources"] == ["product/1"]

    direct = value(agent, "SELECT ringfence.direct_read('product/1')")
    assert write(agent, checked(seen, direct), RAISE)["changed"] == '["product/1"]'


def test_without_check_tables_a_deferred_trigger_is_checked_at_the_commit(agent, person):
    agent.execute(SHOP)
    agent.execute("""CREATE FUNCTION shelve() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN UPDATE stock SET shelf = 7 WHERE id = NEW.product; RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER shelve AFTER INSERT ON offers INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION shelve()""")
    seen = value(agent, "SELECT ringfence.read_position()")
    person.execute(RAISE)

    offer = "INSERT INTO offers VALUES ({0}, {0});"
    create = "INSERT INTO products VALUES ({0}); INSERT INTO stock VALUES ({0});" + offer
    for attempt, handler, outcome in [
        (request(None, "offers"), offer.format(1), "out_of_scope"),
        (request(None, "offers"), create.format(8), OK),
        (checked(seen), offer.format(1), STALE),
        (checked(), create.format(9), OK),
    ]:
        result = write(agent, attempt, handler)
        assert (result["finished"], result["outcome"]) == (True, outcome)


def test_effect_is_checked_in_its_second_transaction(agent):
    attempt = request(version(agent), deadline_ms=60_000)
    verdict = value(agent, "SELECT ringfence.admit(%s)", attempt)
    for note, outcome in [(2, "out_of_scope"), (1, OK)]:
        with transaction(agent) as result:
            value(agent, "SELECT ringfence.resume(%s, %s)", attempt, verdict)
            agent.execute(edit(note))
            assert value(agent, FINISH, attempt)["finished"]
        assert result["outcome"] == outcome


def test_summary_is_approved_and_failed_approvals_end_the_requests(agent):
    inventory = Inventory(agent)
    attempt = inventory.attempt("device/**")
    held = write(agent, attempt, PRICE)
    assert (held["outcome"], held["summary"]["title"]) == (HELD, "Update device core-1")
    assert write(agent, approved(attempt, held), PRICE)["outcome"] == OK

    handler = "UPDATE devices SET name = random() WHERE id = 1"
    for _ in range(2):
        attempt = inventory.attempt("device/**")
        statement = approved(attempt, write(agent, attempt, handler))
        columns = write(agent, statement, handler)["columns"]
        assert value(agent, "SELECT ringfence.note_failed_approval(%s, %s)", statement, columns)
    assert write(agent, inventory.attempt("device/**"), handler)["outcome"] == "action_not_permitted"


@pytest.mark.parametrize(
    ("ending", "states"),
    [("free(%s)", []), ("finish(%s, 422, of_state => 'failed')", [("failed",)])],
    ids=["free", "finish"],
)
def test_failed_dry_run_commits_only_after_a_rollback(agent, ending, states):
    def run(handler):
        with agent.transaction():
            judge(agent, attempt)
            agent.execute(f"SAVEPOINT handler; INSERT INTO audit VALUES ('a'); {handler}")
            value(agent, f"SELECT ringfence.{ending}", attempt)

    attempt = Inventory(agent).attempt("device/1")
    with pytest.raises(psycopg.DatabaseError, match="can commit only after"):
        run("")

    run(f"{DELETE}; ROLLBACK TO handler")
    assert agent.execute("SELECT state FROM ringfence.operations").fetchall() == states
