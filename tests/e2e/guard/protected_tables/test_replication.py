"""The manual's procedure for a subscription to all tables. Only the subscription needs a superuser."""

from contextlib import closing

import psycopg
import pytest
from ringfence.guard import migrate

from docs.pages import blocks
from guard.sql.grants import Grant
from guard.sql.support import value
from harness import Postgres, wait_until

from .shop import position
from .support import OK, PROTECT, SCHEMA_0_1_5, TABLES, dsn_of, edit, owned_database, request, version, write

pytestmark = pytest.mark.long

PAUSE, RESUME = blocks("reference/guard-sql.md", "sql")
CONTENTS = """SELECT ARRAY(SELECT notes::text FROM notes WHERE id = 1
    UNION ALL SELECT concat(count(*), ' ', sum(weight)) FROM ringfence.changes)"""
IS_COPIED = "SELECT bool_and(srsubstate IN ('s', 'r')) FROM pg_subscription_rel"
PAGES = """SELECT heap_blks_read + heap_blks_hit + idx_blks_read + idx_blks_hit
    FROM pg_statio_user_tables WHERE relname = 'changes'"""
DELETED = "SELECT n_tup_del FROM pg_stat_user_tables WHERE relname = 'changes'"


class Pair:
    """A publisher and its subscriber, as two databases of one server."""

    def __init__(self, cleanup):
        self.server = cleanup.enter_context(closing(Postgres(wal_level="logical")))
        self.publisher, self.subscriber = (self.create_database(cleanup) for _ in range(2))
        self.administer(
            self.publisher,
            """ALTER SYSTEM SET wal_retrieve_retry_interval = 100; ALTER SYSTEM SET autovacuum = off;
            SELECT pg_reload_conf(); CREATE PUBLICATION everything FOR ALL TABLES;
            SELECT pg_create_logical_replication_slot('replica', 'pgoutput')""",
        )
        self.administer(
            self.subscriber,
            f"""CREATE SUBSCRIPTION replica CONNECTION '{dsn_of(self.publisher, "postgres")}'
            PUBLICATION everything WITH (create_slot = false, copy_data = false)""",
        )
        cleanup.callback(self.administer, self.subscriber, "DROP SUBSCRIPTION replica")

    def create_database(self, cleanup):
        dsn = cleanup.enter_context(owned_database(self.server))
        self.server.sql(dsn, TABLES)
        return cleanup.enter_context(psycopg.connect(dsn, autocommit=True))

    def administer(self, database, script):
        self.server.sql(dsn_of(database, "postgres"), script)

    def follow_manual(self, install=migrate, resume=RESUME):
        self.administer(self.subscriber, PAUSE)
        install(self.publisher)
        install(self.subscriber)
        self.administer(self.subscriber, resume)
        wait_until("the tables are copied", lambda: value(self.subscriber, IS_COPIED), 120)

    def catch_up(self):
        self.publisher.execute(edit(1))
        expected = value(self.publisher, CONTENTS)
        wait_until("the subscriber is current", lambda: value(self.subscriber, CONTENTS) == expected)


@pytest.mark.parametrize("start", ["empty", "halted", "0.1.5"])
def test_subscriber_follows_a_migration_and_takes_over(cleanup, start):
    pair = Pair(cleanup)
    if start == "halted":
        migrate(pair.publisher)
    elif start == "0.1.5":
        without_seal_key = RESUME.replace(", ringfence.seal_key", "")
        pair.follow_manual(lambda database: database.execute(SCHEMA_0_1_5), without_seal_key)
        pair.publisher.execute(PROTECT + edit(1) * 20)
        pair.catch_up()

    pair.follow_manual()
    pair.publisher.execute(PROTECT + edit(1) * 20)
    seen = write(pair.publisher, request(version(pair.publisher)))["version"]
    # This stands for the delivery of that write's receipt.
    pair.publisher.execute("DELETE FROM ringfence.outbox")
    # The subscriber has its own row in this table, and would halt if the refill were published.
    pair.publisher.execute("DELETE FROM ringfence.last_recovery")
    position(pair.publisher)
    pair.catch_up()

    pair.subscriber.execute(PROTECT)
    assert write(pair.subscriber, request(seen))["outcome"] == "grant_expired"
    # This stands for a renewal of the lease.
    pair.subscriber.execute("UPDATE ringfence.history SET failover_unix_ms = NULL")
    assert version(pair.subscriber) > seen
    assert write(pair.subscriber, request(version(pair.subscriber)))["outcome"] == OK


@pytest.mark.xfail(
    strict=True, raises=psycopg.errors.UniqueViolation, reason="the outbox's sequence is not replicated"
)
def test_subscriber_takes_over_with_an_undelivered_receipt(cleanup):
    pair = Pair(cleanup)
    pair.follow_manual()
    pair.publisher.execute(PROTECT)
    assert write(pair.publisher, request(version(pair.publisher)))["outcome"] == OK
    pair.catch_up()

    pair.subscriber.execute(PROTECT)
    renewed = Grant("cluster", 2, {"note/1": "x"}, issued_unix_s=2**40).claims
    value(pair.subscriber, "SELECT ringfence.reseed(%s)", renewed)
    assert write(pair.subscriber, request(version(pair.subscriber), grant=renewed))["outcome"] == OK


def test_subscriber_records_a_large_statement_on_its_own_protected_table(cleanup):
    """The worker that applies the rows fires no statement trigger."""
    pair = Pair(cleanup)
    migrate(pair.subscriber)
    pair.subscriber.execute(PROTECT)
    pair.publisher.execute("INSERT INTO notes SELECT generate_series(4, 600); UPDATE notes SET body = 'new'")
    count = "SELECT count(*) FROM notes WHERE body = 'new'"
    wait_until("the subscriber is current", lambda: value(pair.subscriber, count) == 600)
    assert version(pair.subscriber, "note/600") == version(pair.subscriber) + 1
    assert value(pair.subscriber, "SELECT sum(weight) FROM ringfence.changes") == 2 + 597 + 600


def test_cost_of_a_subscriber_does_not_grow_with_other_records(cleanup):
    pair, pages = Pair(cleanup), []
    pair.follow_manual()
    pair.publisher.execute(PROTECT)

    def pages_after(deleted):
        def is_reported():
            # The worker reports its statistics only after a transaction.
            pair.publisher.execute("UPDATE notes SET body = body WHERE id = 1")
            return value(pair.subscriber, DELETED) == deleted

        wait_until("the subscriber has reported the compaction", is_reported)
        return value(pair.subscriber, PAGES)

    for turn, (first, last) in enumerate([(4, 3_000), (3_001, 30_000)]):
        compact = f"SELECT ringfence.compact('note/{last}')"
        pair.publisher.execute(f"INSERT INTO notes SELECT generate_series({first}, {last}); {compact}")
        before = pages_after(202 * turn + 1)
        pair.publisher.execute(edit(last) * 200 + compact)
        pages.append(pages_after(202 * turn + 202) - before)

    print(f"a subscriber's 200 updates beside 3000 and 30000 records: {pages} pages")
    assert pages[1] < 1.5 * pages[0]
