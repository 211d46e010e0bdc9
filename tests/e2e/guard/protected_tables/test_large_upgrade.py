"""An ordinary role upgrades a large database of release 0.2.0, while people and that release's agents write.

`pytest -s` prints the measurements.
"""

import itertools
import random
import threading
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from ringfence.guard import migrate

from guard.sql.grants import Grant
from guard.sql.support import migrations_of_0_2_0, value
from harness import wait_until

from . import released
from .shop import STALE, checked, direct_read, position
from .support import OK, admission, dsn_of, run_write, version, write

ROWS, OPERATIONS = 1_000_000, 250_000
# Each write adds 1 to `edits`. People and the first agent share rows, and the other agents have their own.
SHARED_ROWS, OWN_ROWS, BULK_ROWS = range(1, 9), (11, 12), range(1001, 1101)
UNTOUCHED, EDITED_BEFORE = 20, 21
FILL = f"""
    CREATE TABLE items (id integer PRIMARY KEY, edits integer NOT NULL DEFAULT 0);
    INSERT INTO items SELECT generate_series(1, {ROWS});
    SELECT ringfence.protect('items', 'item/{{id}}');
    INSERT INTO ringfence.changes (resource, weight, transaction_id, changed)
    SELECT 'item/' || id, 1, txid_current(), '{{inserted items}}' FROM items;
    INSERT INTO ringfence.marks (cluster, tenant, scope, exclusive)
    SELECT 'cluster', 'default', 'item/' || id, id FROM items;
    INSERT INTO ringfence.operations (cluster, tenant, principal, key, fingerprint, resource, action, run,
        lease, fence, state, status, headers, body, ended_unix_ms)
    SELECT 'cluster', 'default', 'planner', 'old-' || id, 'f', 'item/' || id, 'put', 'run', 'lse', id,
        'succeeded', 200, '[]', '', (SELECT ringfence.now_of('{{}}')) FROM items WHERE id <= {OPERATIONS}"""
GRANTS = """GRANT USAGE ON SCHEMA ringfence, public TO {0};
    GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA ringfence, public TO {0}"""
STORED = f"""SELECT ARRAY[
    (SELECT sum(exclusive) FROM ringfence.marks WHERE exclusive BETWEEN 100 AND {ROWS}),
    (SELECT count(*) FROM ringfence.operations WHERE key LIKE 'old-%%' AND status = 200),
    (SELECT count(DISTINCT resource) FROM ringfence.changes WHERE resource <> 'item/{{}}')]"""
# A busy machine also delays a statement that waits for nothing, so only those that wait for a lock count.
LONGEST_WAIT = """SELECT coalesce(max(date_part('epoch', clock_timestamp() - query_start)), 0)
    FROM pg_stat_activity WHERE application_name = 'person' AND wait_event_type = 'Lock'"""
PAUSE_S = 0.02


def increment(database, row, fence):
    """Return an agent's attempt and handler, which would lose any edit that the read has not seen."""
    resource = f"item/{row}"
    items = [position(database), direct_read(database, resource), f"writer={uuid.uuid4().hex}"]
    edits = value(database, f"SELECT edits FROM items WHERE id = {row}")
    grant = Grant("cluster", fence, {resource: "x"})
    attempt = checked(*items, grant=grant.claims, resource=resource, check_tables=True)
    return attempt, f"UPDATE items SET edits = {edits + 1} WHERE id = {row}; SELECT ringfence.check_so_far()"


class Load:
    def __init__(self, dsn):
        self.dsn, self.stopping, self.fences = dsn, threading.Event(), itertools.count(ROWS + 1)
        self.edited_rows, self.keys, self.longest_wait_s = [], [], 0.0
        self.outcomes = {}

    def start(self, pool):
        actors = {
            "person": (self.person, lambda: [random.choice(SHARED_ROWS)]),
            "person in bulk": (self.person, lambda: list(BULK_ROWS)),
            "agent beside people": (self.agent, lambda: random.choice(SHARED_ROWS)),
            **{f"agent {row}": (self.agent, lambda row=row: row) for row in OWN_ROWS},
        }
        self.outcomes = {name: Counter() for name in actors}
        self.tasks = [pool.submit(run, self.outcomes[name], choose) for name, (run, choose) in actors.items()]
        self.tasks.append(pool.submit(self.watch))

    def rounds(self, name):
        with psycopg.connect(self.dsn, autocommit=True, application_name=name) as database:
            while not self.stopping.wait(PAUSE_S):
                yield database

    def person(self, outcomes, choose_rows):
        for database in self.rounds("person"):
            rows = choose_rows()
            database.execute("UPDATE items SET edits = edits + 1 WHERE id = ANY (%s)", [rows])
            self.edited_rows.extend(rows)
            outcomes[OK] += 1

    def agent(self, outcomes, choose_row):
        for database in self.rounds("agent"):
            row = choose_row()
            attempt, handler = increment(database, row, next(self.fences))
            try:
                outcome = run_write(released.Write(database, attempt), handler)["outcome"]
            except (psycopg.errors.LockNotAvailable, psycopg.errors.DeadlockDetected):
                outcome = "busy"

            if outcome == OK:
                self.edited_rows.append(row)
                self.keys.append(attempt["key"])
            outcomes[outcome] += 1

    def watch(self):
        for database in self.rounds("observer"):
            self.longest_wait_s = max(self.longest_wait_s, value(database, LONGEST_WAIT))

    def wait_progress(self):
        goals = {name: outcomes[OK] + 10 for name, outcomes in self.outcomes.items()}
        wait_until(
            "all actors write",
            lambda: (
                any(task.done() for task in self.tasks)
                or all(self.outcomes[name][OK] >= goal for name, goal in goals.items())
            ),
            120,
        )


@pytest.mark.long
def test_nothing_is_lost_and_people_wait_for_at_most_a_second(empty, postgres):
    role = f"service_{uuid.uuid4().hex}"
    postgres.sql(dsn_of(empty, "postgres"), f"CREATE ROLE {role} LOGIN")
    postgres.sql(dsn_of(empty), f"{migrations_of_0_2_0()} {FILL}; {GRANTS.format(role)}; ANALYZE items")
    stored, load = value(empty, STORED), Load(dsn_of(empty, role))
    outdated = increment(empty, EDITED_BEFORE, next(load.fences))
    empty.execute(f"UPDATE items SET edits = 1 WHERE id = {EDITED_BEFORE}")

    with ThreadPoolExecutor(6) as pool:
        load.start(pool)
        try:
            load.wait_progress()
            started = time.monotonic()
            migrate(dsn_of(empty))
            duration_s = time.monotonic() - started
            load.wait_progress()
        finally:
            load.stopping.set()
    for task in load.tasks:
        task.result()
    print(f"PostgreSQL {empty.info.server_version // 10000}: the migration took {duration_s:.1f} s")
    print(f"longest wait of a person: {load.longest_wait_s:.2f} s; outcomes: {load.outcomes}")

    assert value(empty, "SELECT ringfence.last_step()") > 25
    assert load.longest_wait_s <= 1
    assert load.outcomes["agent beside people"].keys() <= {OK, "busy", STALE}
    for row in OWN_ROWS:
        # A table whose triggers change outdates its reads once.
        assert load.outcomes[f"agent {row}"].keys() <= {OK, "busy", STALE}
        assert load.outcomes[f"agent {row}"][STALE] <= 1

    # Each acknowledged write is in its row, in the row's version and, if it was an agent's, in the records.
    expected, origin = Counter([*load.edited_rows, EDITED_BEFORE]), version(empty, f"item/{UNTOUCHED}")
    assert dict(empty.execute("SELECT id, edits FROM items WHERE edits > 0").fetchall()) == expected
    assert {row: version(empty, f"item/{row}") - origin for row in expected} == expected
    keys = empty.execute("SELECT key FROM ringfence.operations WHERE key NOT LIKE 'old-%'")
    assert sorted(key for (key,) in keys) == sorted(load.keys)

    # What the database knew before the upgrade still decides.
    assert value(empty, STORED) == stored
    assert write(empty, *outdated)["outcome"] == STALE
    older = Grant("cluster", 499, {"item/500": "x"})
    assert (admission(empty, older.attempt()), admission(empty, older.attempt(key="old-500"))) == (
        "stale_fence",
        "done",
    )
