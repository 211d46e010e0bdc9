"""Seeded histories of people and agents. The checker compares cells, and knows nothing of positions."""

import itertools
import random
from collections import Counter

import psycopg
import pytest

from guard.sql.grants import observe
from guard.sql.support import value

from .shop import SHOP, STALE, checked, position
from .support import CONCLUDE, OK, admit, grant_for, transaction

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


def cells(database):
    return {(resource, column): content for resource, column, content in database.execute(CELLS)}


class History:
    def __init__(self, seed, connect):
        self.random, self.connect, self.values = random.Random(seed), connect, itertools.count(100)
        self.observer, self.counts = connect(), Counter()
        self.observer.execute(SHOP)
        observe(self.observer, grant_for("product/**", "offer/**"))

    def session(self):
        """One thread runs all actors, so none can wait for a lock."""
        database = self.connect()
        database.execute("SET lock_timeout = 1")
        return database

    def person(self, transactions):
        database = self.session()
        for _ in range(transactions):
            script = self.random.choice([*WRITES.values(), WRITES["sale"], WRITES["upsert"], COMPACT])
            with transaction(database):
                database.execute(script.format(id=self.random.randint(1, 4), new=next(self.values)))
                yield from range(self.random.choice([0, 1, 6]))
            yield from range(3)

    def agent(self, conversations):
        database = self.session()
        for _ in range(conversations):
            header = {"list": position(database), "writer": f"writer={next(self.values):032x}"}
            yield
            known = cells(database)
            for _ in range(4):
                yield from self.finish_write(database, header, known)

    def finish_write(self, database, header, known):
        kind, row = self.random.choice(list(WRITES)), self.random.randint(1, 4)
        script = WRITES[kind].format(id=row, new=next(self.values))
        resource = self.random.choice(["product", f"product/{row}"])
        attempt = checked(resource=resource, disregards_independent=kind in ("price", "bulk"))

        while True:
            yield
            attempt["positions"] = ",".join(header.values())
            result = yield from self.send(database, attempt, script, known)
            self.counts[result["outcome"]] += 1
            if result["outcome"] == OK:
                break
            assert result["outcome"] in (STALE, "busy"), result

            for named in result.get("resources", []):
                header[named] = f"{named}={position(database)}"
                yield
                present = cells(database)
                known |= {key: present.get(key) for key in known | present if key[0] == named}

        # The response was lost. Later changes must not turn the retry into a conflict.
        yield
        with transaction(database) as retry:
            assert admit(database, attempt)["verdict"] == "done"
        assert retry["outcome"] in (OK, "busy")

    def send(self, database, attempt, script, known):
        with transaction(database) as result:
            verdict = admit(database, attempt)
            yield
            database.execute(script)
            yield
            value(database, CONCLUDE, attempt, verdict)
            yield
            before, after = cells(self.observer), cells(database)

        if result["outcome"] == OK:
            written = {key: after.get(key) for key in before | after if before.get(key) != after.get(key)}
            self.counts["lost"] += any(before.get(key) != known.get(key) for key in written)
            known |= written
        return result

    def run(self):
        actors = [self.person(70), self.person(70), self.agent(6), self.agent(6)]
        for _ in range(10_000):
            actor = self.random.choice(actors)
            if next(actor, StopIteration) is StopIteration:
                actors.remove(actor)
            if not actors:
                return self.counts
        pytest.fail(f"an agent is stuck although people have stopped: {self.counts}")


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(n, marks=pytest.mark.long) for n in range(2, 100))])
def test_no_unseen_change_is_lost_and_every_write_finishes(connect, seed):
    counts = History(seed, connect).run()
    assert (counts["lost"], counts[OK]) == (0, 48) and counts[STALE] > 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("function", "old", "new"),
    [
        ("read_position", "WHERE id < first_unseen", "WHERE false"),
        ("has_unseen_change", "writer = of_writer", "writer IS NOT NULL"),
        ("has_unseen_change", " AND disregards_independent", ""),
        ("check_positions", "resource IS NOT NULL", "operation <> 'DELETE'"),
        ("compact", "max(id)", "min(id)"),
    ],
)
def test_checker_finds_an_injected_bug(owner, connect, function, old, new):
    source = value(owner, f"SELECT pg_get_functiondef('ringfence.{function}'::regproc)")
    assert source.count(old) == 1

    def loses_a_change(seed):
        sessions: list[psycopg.Connection] = []
        counts = History(seed, lambda: sessions.append(connect()) or sessions[-1]).run()
        for session in sessions:
            session.close()
        owner.execute("DROP TABLE products, stock, offers")
        return counts["lost"]

    owner.execute(source.replace(old, new))
    try:
        assert any(map(loses_a_change, range(40)))
    finally:
        owner.execute(source)
