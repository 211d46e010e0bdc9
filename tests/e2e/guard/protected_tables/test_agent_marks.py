"""A marked statement can change a protected row only in a guarded write."""

import time

import psycopg
import pytest

from guard.sql.support import migrations, value

from .support import OK, PROTECT, TABLES, edit, guarded, request, rows, version, write

MARK = "/*ringfence:agent*/ "
INDIRECT = """
    CREATE VIEW note_view AS TABLE notes;
    CREATE FUNCTION touch() RETURNS void LANGUAGE sql AS $$ UPDATE notes SET body = 'x' $$;
    CREATE TABLE owners (id integer PRIMARY KEY); INSERT INTO owners VALUES (1);
    ALTER TABLE notes ADD owner integer DEFAULT 1 REFERENCES owners ON DELETE CASCADE"""
CHANGES = [
    edit(1),
    "INSERT INTO comments VALUES (13, 1)",
    "INSERT INTO notes VALUES (4)",
    "TRUNCATE comments",
    "UPDATE note_view SET body = 'x'",
    "SELECT touch()",
    "DELETE FROM owners",
]


def assert_rejected(database, statement):
    with pytest.raises(psycopg.DatabaseError, match="outside a guarded write") as caught:
        database.execute(statement)
    assert (caught.value.sqlstate, caught.value.diag.constraint_name) == ("RF500", "ringfence_agent")


def test_every_way_to_change_a_row_is_rejected(agent):
    agent.execute(INDIRECT)
    before = rows(agent)
    for statement in CHANGES:
        assert_rejected(agent, MARK + statement)
    assert_rejected(agent, f"/* a tracer's *comment* */\n{MARK}{edit(1)}")
    agent.execute("SET application_name = 'ringfence:agent shop'")
    assert_rejected(agent, edit(1))
    agent.execute("SET application_name = 'ringfence:agent? shop'")
    with pytest.raises(psycopg.DatabaseError, match="use `acquire` or `begin`"):
        agent.execute(edit(1))
    assert rows(agent) == before


def test_a_statement_that_changes_no_protected_value_passes(agent):
    agent.execute("CREATE TABLE visits (id integer)")
    seen = version(agent)
    for statement in [
        "SELECT FROM notes FOR UPDATE",
        "INSERT INTO visits VALUES (1)",
        "UPDATE notes SET last_seen = now()",
        "UPDATE notes SET body = body",
        edit(99),
    ]:
        agent.execute(MARK + statement)
    assert version(agent) == seen


def test_a_guarded_write_may_be_marked(agent):
    assert write(agent, request(version(agent)), MARK + edit(1))["outcome"] == OK


def test_only_a_leading_comment_marks_and_only_its_own_statement(person):
    seen = version(person)
    person.execute(f"/* tracer */ UPDATE notes SET body = '{MARK}' WHERE id = 1")
    with person.transaction():
        person.execute(f"{MARK}UPDATE notes SET last_seen = now()")
        person.execute(f"/* tracer */ {edit(1)}")
        with pytest.raises(psycopg.DatabaseError, match="outside a guarded write"), person.transaction():
            person.execute(MARK + edit(1))
    assert version(person) == seen + 2


def test_a_helper_does_not_wait_for_its_own_request(agent, superuser):
    superuser.execute("SET deadlock_timeout = '50ms'; SET statement_timeout = '10s'")
    with guarded(agent, request(version(agent))) as result:
        agent.execute(edit(1))
        with pytest.raises(psycopg.errors.LockNotAvailable):
            superuser.execute(MARK + edit(1))
    assert result["outcome"] == OK

    with superuser.transaction():
        superuser.execute(f"/* tracer */ {edit(1)}")
        assert value(superuser, "SHOW lock_timeout") == "0"


@pytest.mark.matrix
def test_the_check_does_not_copy_a_long_statement_for_each_row(person):
    def duration(padding):
        with person.transaction(force_rollback=True):
            start = time.perf_counter()
            person.execute(f"INSERT INTO comments SELECT generate_series(100, 5100), 1 -- {padding}")
            return time.perf_counter() - start

    # 5,000 copies of 10 MB would take tens of seconds.
    assert duration("x" * 10_000_000) < 5 + 10 * duration("")


@pytest.mark.matrix
def test_a_script_of_many_transactions_is_not_copied_for_each(empty):
    empty.execute("""CREATE SEQUENCE copies; CREATE FUNCTION copy_query() RETURNS text LANGUAGE sql
        AS $$ SELECT current_query() FROM nextval('public.copies') $$""")
    empty.execute(migrations().replace("current_query()", "public.copy_query()"))
    empty.execute(TABLES + "SET CONSTRAINTS ALL IMMEDIATE;" + PROTECT)
    for row in (1, 99):
        before = value(empty, "SELECT nextval('copies')")
        empty.execute(f"BEGIN; {edit(row)} COMMIT;" * 200)
        assert value(empty, "SELECT nextval('copies')") - before < 10


def test_a_long_script_hides_no_later_mark(person):
    script = f"{edit(1)} COMMIT; /* {'x' * 9000} */"
    person.execute(script)
    assert_rejected(person, MARK + script)
    assert_rejected(person, MARK + edit(1))
    person.execute(edit(1))
    assert value(person, "SHOW ringfence.passed") == ""
    assert_rejected(person, f"{script} SET application_name = 'ringfence:agent'; {edit(1)}")
