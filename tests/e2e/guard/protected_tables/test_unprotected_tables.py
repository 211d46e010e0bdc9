"""A protected route may only insert into a table that is neither protected nor excluded."""

import psycopg
import pytest

from .support import OK, edit, guarded, request, version, write

TABLES = """
    CREATE TABLE stock (id integer PRIMARY KEY, n integer, note integer REFERENCES notes ON DELETE CASCADE);
    CREATE TABLE logs (id integer, n integer) PARTITION BY RANGE (id);
    CREATE TABLE logs_1 PARTITION OF logs DEFAULT;
    INSERT INTO stock VALUES (1, 1, 1); INSERT INTO logs VALUES (1, 1)"""
UPDATE = "UPDATE stock SET n = n + 1"


@pytest.fixture
def run(agent):
    agent.execute(TABLES)
    return lambda handler, **fields: write(
        agent, request(version(agent), check_tables=True) | fields, handler
    )


def test_an_update_or_a_deletion_is_rejected_until_the_owner_excludes_its_table(run, agent):
    for handler, table in [
        (UPDATE, "stock"),
        ("DELETE FROM notes WHERE id = 1", "stock"),
        ("INSERT INTO stock VALUES (1, 5) ON CONFLICT (id) DO UPDATE SET n = 5", "stock"),
        ("TRUNCATE stock", "stock"),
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


def test_other_work_on_such_tables_finishes(run, agent):
    for handler in [
        "INSERT INTO stock VALUES (2, 2); INSERT INTO logs VALUES (2, 2)",
        "INSERT INTO stock VALUES (1, 5) ON CONFLICT DO NOTHING",
        "UPDATE stock SET n = 0 WHERE id = 9; SELECT FROM stock FOR UPDATE",
        f"SAVEPOINT s; {UPDATE}; ROLLBACK TO s",
        "CREATE TEMPORARY TABLE scratch ON COMMIT DROP AS TABLE stock; DELETE FROM scratch",
        "CREATE TABLE logs_2 PARTITION OF logs FOR VALUES FROM (10) TO (20)",
    ]:
        assert run(edit(1) + handler)["outcome"] == OK, handler

    # Middleware has updated the table before the admission.
    with agent.transaction():
        agent.execute(UPDATE)
        assert run("INSERT INTO stock VALUES (3, 3)")["outcome"] == OK
    # A route with its own version column.
    assert run(UPDATE, check_tables=None)["outcome"] == OK


def test_the_handler_stops_at_its_commit(run, agent):
    with guarded(agent, request(version(agent), check_tables=True)) as result:
        agent.execute(f"{UPDATE}; SELECT ringfence.check_so_far()")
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
        write(superuser, request(version(superuser), check_tables=True), UPDATE)
    assert write(superuser, request(version(superuser), check_tables=True))["outcome"] == OK
