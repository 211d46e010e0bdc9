"""Agents, people, tasks and bulk SQL write at once, and an audit trigger shows what each one replaced.

The seed fixes each writer's choices, and the scheduler interleaves them. The checks read only the audit rows.
"""

import random
import time
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from guard.sql.grants import Grant
from guard.sql.support import value

from .support import OK, admit, transaction

SETUP = """
    ALTER TABLE notes ADD version integer DEFAULT 1;
    INSERT INTO comments VALUES (31, 3);
    CREATE TABLE audit (agent jsonb, note jsonb, row_id text, replaced text);
    CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO audit VALUES (nullif(current_setting('test.agent', true), '')::jsonb,
            to_jsonb(OLD)->TG_ARGV[0], OLD.id, OLD.body);
        RETURN NULL;
    END $$;
    CREATE TRIGGER audit AFTER UPDATE ON notes FOR EACH ROW EXECUTE FUNCTION audit('id');
    CREATE TRIGGER audit AFTER UPDATE ON comments FOR EACH ROW EXECUTE FUNCTION audit('note_id');"""
READ = """SELECT {version}, jsonb_build_object(id, body)
    || (SELECT jsonb_object_agg(id, body) FROM comments WHERE note_id = notes.id)
    FROM notes WHERE id = {note}"""
VIOLATIONS = """SELECT count(*) FILTER (WHERE note = agent->'note' AND replaced <> agent->'seen'->>row_id),
    count(*) FILTER (WHERE note <> agent->'note') FROM audit"""
EDIT_NOTE = "UPDATE notes SET body = '{text}' WHERE id = {note}"
EDIT_COMMENT = "UPDATE comments SET body = '{text}' WHERE id = {note}1"
UPSERT = "INSERT INTO notes VALUES ({note} % 3 + 1) ON CONFLICT (id) DO UPDATE SET body = '{text}'"
# No two of these writers can deadlock with each other, so any error of theirs is the guard's.
OTHERS = {
    "admin": [EDIT_NOTE, EDIT_COMMENT],
    "editor": [
        EDIT_NOTE + "; SELECT pg_sleep(0.002)",
        "DELETE FROM comments WHERE id = {note}1; INSERT INTO comments VALUES ({note}1, {note}, '{text}')",
    ],
    "task": ["UPDATE notes SET body = '{old_body}', version = {old_version} WHERE id = {note}"],
    "bulk": ["UPDATE notes SET body = '{text}'", "UPDATE comments SET body = '{text}'"],
}


def run_other(database, choices, statements, stop):
    while not stop.is_set():
        note = choices.randint(1, 3)
        [(body, version)] = database.execute("SELECT body, version FROM notes WHERE id = %s", [note])
        time.sleep(choices.uniform(0, 0.06))
        statement = choices.choice(statements)
        database.execute(
            statement.format(note=note, text=choices.random(), old_body=body, old_version=version)
        )


def write_once(database, choices, is_protected):
    note = choices.randint(1, 3)
    source = f"ringfence.version('note/{note}')" if is_protected else "version"
    [(version, seen)] = database.execute(READ.format(version=source, note=note))
    grant = Grant("cluster", note, {f"note/{note}": "o"})
    attempt = grant.attempt(compare=is_protected, expected_versions=[str(version)])
    [handler] = choices.choices([EDIT_NOTE, EDIT_COMMENT, UPSERT], [3, 3, 1])
    handler, pause_s = handler.format(note=note, text=choices.random()), choices.uniform(0, 0.005)

    time.sleep(pause_s)
    with transaction(database) as result:
        admitted = admit(database, attempt)
        value(database, "SELECT set_config('test.agent', %s::text, true)", {"note": note, "seen": seen})
        time.sleep(pause_s)
        if is_protected:
            database.execute(handler)
        else:
            # This is the best that a route with its own version column can do.
            database.execute("SET LOCAL lock_timeout = 50")
            count = "UPDATE notes SET version = version + 1 WHERE id = %s AND version = %s"
            if database.execute(count, [note, version]).rowcount:
                database.execute(handler)
        admitted.finish()
    return result["outcome"]


def run_history(connect, seed, writes, is_protected):
    """Return the outcomes, and the numbers of unseen overwrites and of changes outside a write set."""
    owner, stop = connect(), Event()
    owner.execute(SETUP)
    if not is_protected:
        owner.execute("SELECT ringfence.unprotect('notes'), ringfence.unprotect('comments')")

    def run_agent(number):
        database, choices = connect(), random.Random(f"{seed} {number}")
        return {write_once(database, choices, is_protected) for _ in range(writes)}

    with ThreadPoolExecutor(len(OTHERS) + 3) as pool:
        others = [
            pool.submit(run_other, connect(), random.Random(f"{seed} {name}"), statements, stop)
            for name, statements in OTHERS.items()
        ]
        try:
            outcomes = set().union(*pool.map(run_agent, range(3)))
        finally:
            stop.set()
        for other in others:
            other.result()
    return outcomes, *owner.execute(VIOLATIONS).fetchone()


@pytest.mark.parametrize(
    ("seed", "writes"),
    [(0, 100), *(pytest.param(seed, 500, marks=pytest.mark.long) for seed in range(1, 11))],
)
def test_agents_overwrite_nothing_unseen_and_stay_in_their_write_sets(connect, seed, writes):
    outcomes, unseen, outside = run_history(connect, seed, writes, is_protected=True)
    assert (unseen, outside) == (0, 0)
    assert outcomes >= {OK, "stale_version", "out_of_scope"}


@pytest.mark.matrix
def test_both_checks_fail_without_protect(connect):
    _, unseen, outside = run_history(connect, 0, 60, is_protected=False)
    assert unseen > 0 and outside > 0
