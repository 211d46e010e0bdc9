"""A protected route may only insert into a table that is neither protected nor excluded."""

import psycopg
import pytest

from guard.sql.support import value

from .support import OK, admit, edit, guarded, request, transaction, version, write

TABLES = """
    CREATE TABLE stock (id integer PRIMARY KEY, n integer, note integer REFERENCES notes ON DELETE CASCADE);
    CREATE TABLE logs (id integer, n integer) PARTITION BY RANGE (id);
    CREATE TABLE logs_1 PARTITION OF logs DEFAULT;
    INSERT INTO stock VALUES (1, 1, 1); INSERT INTO logs VALUES (1, 1)"""
UPDATE = "UPDATE stock SET n = n + 1"


@pytest.fixture
def run(agent):
    agent.execute(TABLES)
    return lambda handler, **fields: write(agent, request(version(agent)) | fields, handler)


def test_an_update_or_a_deletion_is_rejected_until_the_owner_excludes_its_table(run, agent):
    for handler, table in [
        (UPDATE, "stock"),
        ("DELETE FROM notes WHERE id = 1", "stock"),
        ("INSERT INTO stock VALUES (1, 5) ON CONFLICT (id) DO UPDATE SET n = 5", "stock"),
        (f"SAVEPOINT s; {UPDATE}", "stock"),
        ("DELETE FROM logs", "logs"),
        ("UPDATE logs_1 SET n = 2", "logs"),
    ]:
        result = run(handler)
        assert result["outcome"] == "action_not_permitted", handler
        assert f"ringfence.exclude('public.{table}')" in result["detail"]
        with agent.transaction(force_rollback=True):
            agent.execute("SELECT ringfence.exclude(%s)", [table])
            assert run(handler)["outcome"] == OK, handler


RELOAD = "TRUNCATE stock; INSERT INTO stock VALUES (1, 7)"
STAGE = "CREATE TABLE staged AS SELECT 1 AS id, 7 AS n"
REPLACEMENTS = {
    "analyze": (f"{RELOAD}; ANALYZE stock", "stock"),
    "truncate": ("TRUNCATE stock", "stock"),
    "index": (f"{RELOAD}; CREATE INDEX ON stock (n)", "stock"),
    "savepoint": (f"SAVEPOINT s; {UPDATE}; {RELOAD}; ANALYZE stock; RELEASE s", "stock"),
    "rewrite": ("ALTER TABLE stock ALTER n TYPE bigint USING 7", "stock"),
    "new-column": ("ALTER TABLE stock DROP n, ADD n integer DEFAULT 7", "stock"),
    "swapped-column": ("ALTER TABLE stock RENAME n TO old; ALTER TABLE stock ADD n integer", "stock"),
    "drop": ("DROP TABLE stock; CREATE TABLE stock AS SELECT 1 AS id, 7 AS n", "stock"),
    "swap": (f"{STAGE}; ALTER TABLE stock RENAME TO old; ALTER TABLE staged RENAME TO stock", "stock"),
    "move": ("CREATE SCHEMA attic; ALTER TABLE stock SET SCHEMA attic", "stock"),
    "truncated-partition": ("TRUNCATE logs; INSERT INTO logs VALUES (1, 7); ANALYZE logs", "logs"),
    "dropped-partition": ("DROP TABLE logs_1", "logs"),
    "swapped-partition": (
        f"{STAGE}; ALTER TABLE logs DETACH PARTITION logs_1;ALTER TABLE logs ATTACH PARTITION staged DEFAULT",
        "logs",
    ),
}


@pytest.mark.parametrize(
    "case", [pytest.param(name, marks=[pytest.mark.matrix] * (name != "analyze")) for name in REPLACEMENTS]
)
def test_replacing_the_rows_is_rejected_until_the_owner_excludes_their_table(run, agent, case):
    handler, table = REPLACEMENTS[case]
    result = run(handler)
    assert result["outcome"] == "action_not_permitted"
    assert f"ringfence.exclude('public.{table}')" in result["detail"]
    with agent.transaction(force_rollback=True):
        agent.execute("SELECT ringfence.exclude(%s)", [table])
        assert run(handler)["outcome"] == OK


@pytest.mark.matrix
def test_a_protected_table_or_a_schema_cannot_be_replaced_either(run, agent):
    with agent.transaction(force_rollback=True):
        agent.execute("CREATE SCHEMA live; CREATE TABLE live.prices (); SELECT ringfence.exclude('comments')")
        for handler in ["ALTER TABLE comments DROP body", "ALTER SCHEMA live RENAME TO old"]:
            assert run(handler)["outcome"] == "action_not_permitted", handler


@pytest.mark.matrix
def test_a_table_cannot_be_dropped_after_the_handlers_commit(run, agent):
    agent.execute("CREATE TABLE prices ()")
    attempt = request(version(agent))
    with agent.transaction():
        admitted = admit(agent, attempt)
        agent.execute(edit(1))
        earlier = admitted.commit()
    with transaction(agent) as result:
        admitted.resume(earlier)
        agent.execute("DROP TABLE prices")
        admitted.finish()
    assert result["outcome"] == "action_not_permitted"


def test_other_work_on_such_tables_finishes(run, agent):
    for handler in [
        "INSERT INTO stock VALUES (2, 2); INSERT INTO logs VALUES (2, 2)",
        "INSERT INTO stock VALUES (1, 5) ON CONFLICT DO NOTHING",
        "UPDATE stock SET n = 0 WHERE id = 9; SELECT FROM stock FOR UPDATE",
        f"SAVEPOINT s; {UPDATE}; ROLLBACK TO s",
        "CREATE TEMPORARY TABLE scratch ON COMMIT DROP AS TABLE stock; DELETE FROM scratch",
        "CREATE TABLE logs_2 PARTITION OF logs FOR VALUES FROM (10) TO (20)",
        "ANALYZE stock; CREATE INDEX ON stock (n); LOCK stock; ALTER TABLE stock ADD size integer DEFAULT 1",
        f"SAVEPOINT s; {RELOAD}; DROP TABLE logs; ROLLBACK TO s",
        f"{STAGE}; TRUNCATE staged; ALTER TABLE staged RENAME TO spent; DROP TABLE spent",
        "CREATE TEMPORARY TABLE kept AS TABLE stock; CREATE MATERIALIZED VIEW totals AS TABLE logs",
        "TRUNCATE kept; DROP TABLE kept; REFRESH MATERIALIZED VIEW totals",
    ]:
        assert run(edit(1) + handler)["outcome"] == OK, handler

    # Middleware has updated the table before the admission.
    with agent.transaction():
        agent.execute(f"{RELOAD}; {UPDATE}")
        assert run("INSERT INTO stock VALUES (3, 3)")["outcome"] == OK
    # A route with its own version column.
    assert run(UPDATE, compare=False)["outcome"] == OK


def test_the_handler_stops_at_its_commit(run, agent):
    with guarded(agent, request(version(agent))) as result:
        agent.execute(f"{UPDATE}; SELECT ringfence.checkpoint()")
        pytest.fail("the handler went on")
    assert result["outcome"] == "action_not_permitted"


def test_a_deferred_trigger_is_checked_too(run, agent):
    agent.execute(f"""
        CREATE FUNCTION restock() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {UPDATE}; RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER restock AFTER INSERT ON logs DEFERRABLE INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION restock()""")
    handler = "INSERT INTO logs VALUES (2, 2)"
    result = run(handler)
    assert result["outcome"] == "action_not_permitted" and "public.stock" in result["detail"]

    agent.execute("SELECT ringfence.exclude('stock')")
    assert run(handler)["outcome"] == OK
    assert agent.execute("SELECT n FROM stock").fetchall() == [(2,)]


def test_protect_schema_excludes_the_tables_that_it_leaves_out(run, agent):
    agent.execute("""
        CREATE SCHEMA other; CREATE TABLE other.sessions AS SELECT 1 AS n;
        SELECT ringfence.protect_schema('other', exclude => '{sessions}', schema => 'other')""")
    assert run("DELETE FROM other.sessions")["outcome"] == OK
    agent.execute("DROP SCHEMA other CASCADE")


def test_without_counters_such_a_write_fails_with_the_remedy(run, superuser):
    superuser.execute("SET track_counts = off")
    with pytest.raises(psycopg.DatabaseError, match="turn track_counts on"):
        write(superuser, request(version(superuser)), UPDATE)
    assert write(superuser, request(version(superuser)))["outcome"] == OK


UNDONE = f"SAVEPOINT s; {UPDATE}; ROLLBACK TO s; INSERT INTO stock VALUES (2, 2);"


def test_an_insertion_beside_an_undone_update_finishes(run, agent):
    for kept in (UPDATE, "DELETE FROM stock WHERE id = 1", "UPDATE stock SET n = 0 WHERE id = 2"):
        assert run(UNDONE + kept)["outcome"] == "action_not_permitted", kept
    # A commit of autovacuum can make a try `busy`.
    assert any(
        run(UNDONE + "SELECT ringfence.checkpoint(); ANALYZE stock")["outcome"] == OK for _ in range(5)
    )


@pytest.mark.matrix
def test_an_undone_update_does_not_hide_that_of_a_row_from_during_the_handler(run, agent, person):
    with guarded(agent, request(version(agent))) as result:
        agent.execute(UNDONE)
        person.execute("INSERT INTO stock VALUES (3, 3)")
        agent.execute("UPDATE stock SET n = 0 WHERE id = 3")
    assert result["outcome"] == "action_not_permitted"


@pytest.mark.matrix
@pytest.mark.parametrize("change", ["UPDATE stock SET n = 0 WHERE id = 3", "DELETE FROM stock WHERE id = 3"])
@pytest.mark.parametrize("is_open_before", [False, True])
def test_a_lock_on_an_older_row_does_not_hide_the_change_of_a_new_one(
    run, agent, person, change, is_open_before
):
    handler = f"SAVEPOINT s; SELECT FROM stock FOR UPDATE; ROLLBACK TO s; {change}"
    insertion = "BEGIN; INSERT INTO stock VALUES (3, 3)"
    if is_open_before:
        person.execute(insertion)
        agent.execute("SELECT txid_current()")
    with guarded(agent, request(version(agent))) as result:
        person.execute("COMMIT" if is_open_before else f"{insertion}; COMMIT")
        agent.execute(handler)
    assert result["outcome"] == "busy" and "ringfence.exclude('public.stock')" in result["detail"]
    assert run(handler)["outcome"] == "action_not_permitted"


def test_a_plain_update_is_rejected_without_a_scan(run, agent):
    scans = "SELECT pg_stat_get_xact_numscans('stock'::regclass)"
    with agent.transaction(force_rollback=True):
        admit(agent, request(version(agent)))
        agent.execute(UPDATE)
        before = value(agent, scans)
        with pytest.raises(psycopg.DatabaseError, match="not protected"), agent.transaction():
            agent.execute("SELECT ringfence.checkpoint()")
        assert value(agent, scans) == before


@pytest.mark.matrix
def test_excluding_a_table_also_excludes_its_children(run, agent):
    agent.execute("CREATE TABLE spare () INHERITS (stock); INSERT INTO spare VALUES (7, 7)")
    handlers = ["UPDATE spare SET n = 0", "TRUNCATE spare"]
    assert [run(handler)["outcome"] for handler in handlers] == ["action_not_permitted"] * 2
    agent.execute("SELECT ringfence.exclude('stock')")
    assert [run(handler)["outcome"] for handler in handlers] == [OK] * 2
