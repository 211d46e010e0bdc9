"""An epoch ends whenever transaction IDs can be reused, and the next one sorts after it."""

import os
import signal
from contextlib import closing

import psycopg
import pytest

from guard.conformance.database import Database, query
from guard.sql.support import migrations, value
from guard.sql.test_durability import WAL_WRITER, is_disconnected, pause_if_idle, reconnect
from harness import Postgres, wait_until

from .shop import SHOP, STALE, checked, position
from .support import OK, write

EDIT = "UPDATE products SET price = price + 1 WHERE id = 1"


def test_crash_of_one_process_ends_the_epoch(cleanup):
    """The server recovers without a new start time, and reuses the IDs that its log has lost."""
    server = cleanup.enter_context(closing(Postgres()))
    dsn = server.create_database()
    with psycopg.connect(dsn, autocommit=True) as database:
        database.execute(migrations() + SHOP)
        writer = value(database, WAL_WRITER)
        try:
            wait_until("the WAL writer is idle", lambda: pause_if_idle(database, writer))
            database.execute("BEGIN; SELECT txid_current(); ROLLBACK;" * 9)
            seen = position(database)
        finally:
            os.kill(writer, signal.SIGKILL)
        wait_until("PostgreSQL has crashed", lambda: is_disconnected(database))

    with wait_until("PostgreSQL has recovered", lambda: reconnect(dsn)) as database:
        database.execute(EDIT)
        database.execute("BEGIN; SELECT txid_current(); ROLLBACK;" * 9)
        assert write(database, checked(seen), EDIT)["outcome"] == STALE

        present = position(database)
        assert seen[:20] < present[:20]
        assert write(database, checked(seen, f"product/1={present}"), EDIT)["outcome"] == OK


@pytest.mark.matrix
def test_epoch_rises_if_a_standby_that_started_earlier_takes_over(postgres, cleanup):
    database = cleanup.enter_context(closing(Database(postgres.bin_dir)))
    database.start()
    standby = database.lagging_replica()
    database.primary.shut_down()
    database.primary.start()
    query(standby.dsn, f"ALTER SYSTEM SET primary_conninfo = '{database.primary.dsn}'")
    query(standby.dsn, "SELECT pg_reload_conf()")

    postgres.sql(database.dsn, migrations())
    [before] = query(database.dsn, "SELECT ringfence.epoch()")
    [sent] = query(database.dsn, "SELECT pg_current_wal_flush_lsn()")
    replayed = "SELECT pg_last_wal_replay_lsn() >= %s"
    wait_until("the standby has caught up", lambda: query(standby.dsn, replayed, sent)[0])

    database.fail_over(standby)
    assert query(database.dsn, "SELECT ringfence.epoch()")[0] > before
