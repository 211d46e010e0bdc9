"""Seeded histories of people and agents. The checker compares cells, and knows nothing of positions."""

import itertools
import random
from collections import Counter
from contextlib import contextmanager

import psycopg
import pytest

from guard.sql.support import value

from .shop import SHOP, STALE, checked, direct_read, position
from .support import OK, admit, grant_for, observe, transaction, version

CELLS = """SELECT 'product/' || id, 'price', price FROM products
    UNION ALL SELECT 'product/' || id, 'quantity', quantity FROM products
    UNION ALL SELECT 'product/' || id, 'shelf', shelf FROM stock
    UNION ALL SELECT 'offer/' || id, 'product', product FROM offers"""
# Every value is new, so an equal cell has not changed.
WRITES = {
    "price": "UPDATE products SET price = {new} WHERE id = {id}",
    "sale": "UPDATE products SET quantity = {new} WHERE id = {id}",
    "nested": "UPDATE stock SET shelf = {new} WHERE id = {id}",
    "bulk": "UPDATE products SET price = {new} WHERE id >= {id}",
    "attach": "INSERT INTO offers SELECT {new}, id FROM products WHERE id = {id} FOR KEY SHARE",
    "cascade": "DELETE FROM products WHERE id = {id}",
    "upsert": """INSERT INTO products VALUES ({id}, {new}, {new})
            ON CONFLICT (id) DO UPDATE SET price = {new};
        INSERT INTO stock VALUES ({id}, {new}) ON CONFLICT DO NOTHING""",
}
COMPACT = "SELECT ringfence.compact('product/{id}'), ringfence.compact('product/{id}', independent => true)"
# A standby lacks the last commit of each product, and a person's next edit reuses its version.
FAILOVER = """WITH edited AS (UPDATE products SET price = {new} RETURNING id)
        INSERT INTO ringfence.changes SELECT 'product/' || id, -1, txid_current() FROM edited;
    UPDATE ringfence.last_recovery SET noticed_unix_ms = noticed_unix_ms + 1"""
# One more than a position lists.
SLOW_TRANSACTIONS = 9


@contextmanager
def without_waits(database):
    """One thread runs all actors, so no write can wait for a lock. A read may have to, during a vacuum."""
    with transaction(database) as result:
        database.execute("SET LOCAL lock_timeout = 1")
        yield result


def cells(database):
    return {(resource, column): content for resource, column, content in database.execute(CELLS)}


def cells_of(database, resource):
    return {key: content for key, content in cells(database).items() if key[0] == resource}


class Conversation:
    def __init__(self, *items):
        self.items = items
        self.direct, self.versions = {}, {}
        # Only the checker uses these: what the model knows, and the cells as each direct read began.
        self.known, self.before_read = {}, {}

    def apply(self, header):
        for item in header.split(","):
            resource, _, seen = item.partition("=")[0].partition(";")
            if seen:
                self.versions[resource] = (seen, item)

    def header(self):
        return ",".join([*self.items, *self.direct.values(), *(item for _, item in self.versions.values())])


class History:
    """Every second seed has slow transactions, and every fourth has failovers instead of `If-Match`."""

    def __init__(self, seed, connect):
        self.has_slow_transactions, self.has_failovers = seed % 2 == 1, seed % 4 == 2
        self.random, self.connect, self.values = random.Random(seed), connect, itertools.count(100)
        self.observer, self.counts = connect(), Counter()
        self.observer.execute(SHOP)
        observe(self.observer, grant_for("product/**", "offer/**"))

    def session(self):
        """A write stays open while the other actors run, which can outlast the guard's default timeout."""
        database = self.connect()
        database.execute("SET idle_in_transaction_session_timeout = '15min'")
        return database

    def person(self, transactions):
        database = self.session()
        for _ in range(transactions):
            script = self.random.choice([*WRITES.values(), WRITES["sale"], WRITES["upsert"], COMPACT])
            with without_waits(database):
                database.execute(script.format(id=self.random.randint(1, 4), new=next(self.values)))
                yield from range(self.random.choice([0, 1, 6]))
            yield from range(3)

    def slow_writers(self, rounds):
        sessions = [self.session() for _ in range(SLOW_TRANSACTIONS)]
        for _ in range(rounds):
            for database in sessions:
                database.execute("BEGIN; SELECT txid_current()")
            yield from range(60)
            for database in sessions:
                database.execute("COMMIT")

    def failovers(self, times):
        database = self.session()
        for _ in range(times):
            yield from range(20)
            with without_waits(database):
                database.execute(FAILOVER.format(new=next(self.values)))

    def agent(self, conversations):
        database = self.session()
        for _ in range(conversations):
            caller = Conversation(position(database), f"writer={next(self.values):032x}")
            yield
            caller.known = cells(database)
            row = self.random.randint(1, 4)
            for _ in range(4):
                row = self.random.choice([row, self.random.randint(1, 4)])
                yield from self.finish_write(database, caller, row)

    def read(self, database, caller, resource):
        header = direct_read(database, resource)
        caller.direct[resource], caller.before_read[resource] = (
            header.split(",")[0],
            cells_of(database, resource),
        )
        caller.versions.pop(resource, None)
        caller.apply(header)
        yield
        present = cells(database)
        caller.known |= {key: present.get(key) for key in caller.known | present if key[0] == resource}

    def preconditions(self, database, caller, resource, source):
        """A plain client sends only the ETag of its read. A writing tool can fetch the present one itself."""
        if source == "alone" and resource in caller.versions:
            return {"positions": "", "expected_versions": [caller.versions[resource][0]]}
        fetched = version(database, resource) if source == "fetched" else None
        return {"positions": caller.header(), "expected_versions": fetched and [str(fetched)]}

    def finish_write(self, database, caller, row):
        kind = self.random.choice([*WRITES, "price", "sale"])
        script = WRITES[kind].format(id=row, new=next(self.values))
        resource = self.random.choice(["product", f"product/{row}", f"product/{row}"])
        attempt = checked(resource=resource, disregards_independent=kind in ("price", "bulk"))

        # An ETag has no epoch, and covers no other resource.
        has_etag = resource != "product" and kind in ("price", "sale", "nested") and not self.has_failovers
        source = self.random.choice(["", "alone", "fetched"]) if has_etag else ""
        if source == "alone" or self.random.random() < 0.3:
            yield from self.read(database, caller, f"product/{row}")

        while True:
            yield
            attempt |= self.preconditions(database, caller, resource, source)
            result = yield from self.send(database, attempt, script, caller)
            self.counts[result["outcome"]] += 1
            if result["outcome"] == OK:
                break
            assert result["outcome"] in (STALE, "busy"), result

            for named in result.get("resources", []):
                before = caller.before_read.get(named)
                is_unchanged = bool(before) and before == cells_of(database, named)
                self.counts["needless"] += is_unchanged and not self.has_failovers
            for named in result.get("resources", [resource] if result["outcome"] == STALE else []):
                yield from self.read(database, caller, named)

        # The response was lost. Later changes must not turn the retry into a conflict.
        yield
        with without_waits(database) as retry:
            assert admit(database, attempt).verdict["verdict"] == "done"
        assert retry["outcome"] in (OK, "busy")

    def send(self, database, attempt, script, caller):
        with without_waits(database) as result:
            admitted = admit(database, attempt)
            yield
            database.execute(script)
            yield
            admitted.finish()
            yield
            before, after = cells(self.observer), cells(database)

        if result["outcome"] == OK:
            written = {key: after.get(key) for key in before | after if before.get(key) != after.get(key)}
            self.counts["lost"] += any(before.get(key) != caller.known.get(key) for key in written)
            caller.known |= written
            caller.apply(admitted.verdict["position"])
        return result

    def run(self):
        actors = [self.person(70), self.person(70), self.agent(6), self.agent(6)]
        if self.has_slow_transactions:
            actors.append(self.slow_writers(6))
        if self.has_failovers:
            actors.append(self.failovers(15))

        for _ in range(10_000):
            actor = self.random.choice(actors)
            if next(actor, StopIteration) is StopIteration:
                actors.remove(actor)
            if not actors:
                return self.counts
        pytest.fail(f"an agent is stuck although people have stopped: {self.counts}")


@pytest.mark.parametrize("seed", [1, *(pytest.param(n, marks=pytest.mark.long) for n in range(2, 100))])
def test_no_unseen_change_is_lost_and_every_write_finishes(connect, seed):
    counts = History(seed, connect).run()
    assert (counts["lost"], counts["needless"], counts[OK]) == (0, 0, 48) and counts[STALE] > 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("function", "old", "new"),
    [
        ("read_position", "WHERE id < first_unseen", "WHERE false"),
        ("has_unseen_change", "writer = of_writer", "writer IS NOT NULL"),
        ("has_unseen_change", " AND disregards_independent", ""),
        ("check_positions", "resource IS NOT NULL", "operation <> 'DELETE'"),
        ("merge_records", "max(id)", "min(id)"),
        pytest.param("is_at_version", "version IS NULL", "true", id="no version excuses"),
        pytest.param("is_at_version", "::text = version", " <= version::bigint + 1", id="late version"),
        pytest.param(
            "check_reads",
            "',writer=' ||",
            "coalesce(',' || own.subject || ';' || own.version + 1 || '=' || sent.direct, '') || "
            "',writer=' ||",
            id="a write's version is a read",
        ),
        pytest.param(
            "lack_of_read",
            "NOT result.has_position AND matched = ANY (result.resources) THEN",
            "matched = ANY (result.resources) THEN",
            id="If-Match wins",
        ),
        pytest.param(
            "find_conflicts",
            "conflicts := ringfence.has_existed(item)",
            "conflicts := ringfence.has_existed(item) AND NOT "
            "ringfence.is_at_version(item, ringfence.read_versions(header, sent.direct)->>item.resource)",
            id="a version outlives its epoch",
        ),
    ],
)
def test_checker_finds_an_injected_bug(owner, connect, function, old, new):
    source = value(owner, f"SELECT pg_get_functiondef('ringfence.{function}'::regproc)")
    assert source.count(old) == 1

    def has_a_fault(seed):
        sessions: list[psycopg.Connection] = []
        counts = History(seed, lambda: sessions.append(connect()) or sessions[-1]).run()
        for session in sessions:
            session.close()
        owner.execute("DROP TABLE products, stock, offers")
        return counts["lost"] or counts["needless"]

    owner.execute(source.replace(old, new))
    try:
        assert any(map(has_a_fault, range(40)))
    finally:
        owner.execute(source)
