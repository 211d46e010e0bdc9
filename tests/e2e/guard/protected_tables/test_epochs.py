"""An epoch ends whenever transaction IDs can be reused, and the next one sorts after it."""

import os
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest
from ringfence.guard import migrate

from guard.conformance.database import Database, query
from guard.sql.grants import await_block
from guard.sql.support import migrations, value
from guard.sql.test_durability import WAL_WRITER, is_disconnected, pause_if_idle, reconnect
from harness import Postgres, wait_until

from .calls import VERSION
from .shop import SHOP, STALE, checked, position
from .support import OK, dsn_of, grant_for, observe, owned_database, request, version, write

EDIT = "UPDATE products SET price = price + 1 WHERE id = 1"
# Each recovery empties the table in this way. The first tests show that with real crashes.
FORGET = "TRUNCATE ringfence.last_recovery"
FOREIGN = f"{'0' * 20}.{'0' * 13}"
READER = (
    "DO $$ BEGIN IF to_regrole('epoch_reader') IS NULL THEN CREATE ROLE epoch_reader LOGIN; END IF; END $$"
)


def epoch(dsn):
    with psycopg.connect(dsn, autocommit=True) as database:
        return position(database)[:20]


def test_crash_of_one_process_ends_the_epoch(cleanup):
    """The server recovers without a new start time, and reuses the IDs that its log has lost."""
    server = cleanup.enter_context(closing(Postgres()))
    dsn = cleanup.enter_context(owned_database(server))
    superuser = cleanup.enter_context(psycopg.connect(dsn, user="postgres", autocommit=True))
    superuser.execute("REVOKE EXECUTE ON FUNCTION pg_last_wal_replay_lsn FROM PUBLIC")
    with psycopg.connect(dsn, autocommit=True) as database:
        database.execute(migrations() + SHOP)
        writer = value(superuser, WAL_WRITER)
        try:
            wait_until("the WAL writer is idle", lambda: pause_if_idle(superuser, writer))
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
def test_epoch_rises_with_a_promotion_and_with_a_later_crash(postgres, cleanup):
    """The standby has started before its primary, so the start time alone would fall."""
    database = cleanup.enter_context(closing(Database()))
    database.start()
    standby = database.lagging_replica()
    database.primary.shut_down()
    database.primary.start()
    query(standby.dsn, f"ALTER SYSTEM SET primary_conninfo = '{database.primary.dsn}'")
    query(standby.dsn, "SELECT pg_reload_conf()")

    postgres.sql(database.dsn, f"{migrations()}{SHOP}{FORGET}")
    with psycopg.connect(database.dsn, autocommit=True) as connection:
        observe(connection, grant_for("note/1"))
    first = epoch(database.dsn)
    [sent] = query(database.dsn, "SELECT pg_current_wal_flush_lsn()")
    replayed = "SELECT pg_last_wal_replay_lsn() >= %s"
    wait_until("the standby has caught up", lambda: query(standby.dsn, replayed, sent)[0])
    with pytest.raises(psycopg.DatabaseError, match="send the reads of agents to the primary"):
        epoch(standby.dsn)
    assert query(standby.dsn, VERSION, "product/1") == query(database.dsn, VERSION, "product/1") != [None]

    database.fail_over(standby)
    with psycopg.connect(database.dsn, autocommit=True) as connection:
        promoted = position(connection)
        connection.execute("CHECKPOINT")
        os.kill(connection.info.backend_pid, signal.SIGKILL)
        wait_until("PostgreSQL has crashed", lambda: is_disconnected(connection))
    wait_until("the recovery has begun", lambda: "reinitializing" in database.log)

    with wait_until("PostgreSQL has recovered", lambda: reconnect(database.dsn)) as connection:
        recovered = position(connection)
        assert first < promoted[:20] < recovered[:20]
        assert write(connection, checked(promoted), EDIT)["outcome"] == "grant_expired"
        # This stands for a renewal of the lease.
        connection.execute("UPDATE ringfence.history SET failover_unix_ms = NULL")
        recovered = position(connection)
        assert write(connection, checked(promoted), EDIT)["outcome"] == STALE
        assert write(connection, checked(promoted, f"product/1={recovered}"), EDIT)["outcome"] == OK


@pytest.mark.matrix
def test_restored_copies_have_their_own_epochs(postgres, cleanup, tmp_path):
    """Both copies have the row of `last_recovery`, and the copy of a stopped server needs no recovery."""
    database = cleanup.enter_context(closing(Database()))
    database.start()
    postgres.sql(database.dsn, migrations() + SHOP)
    server, first = database.primary, epoch(database.dsn)

    server.shut_down()
    subprocess.run(["cp", "-a", server.data_dir, tmp_path / "copy"], check=True)
    server.start()
    restarted = epoch(database.dsn)
    server.shut_down()
    shutil.rmtree(server.data_dir)
    subprocess.run(["cp", "-a", tmp_path / "copy", server.data_dir], check=True)
    server.start()
    epochs = [first, restarted, epoch(database.dsn)]
    assert first < restarted < epochs[-1]

    for flags in ((), ("--no-unlogged-table-data",)):
        database.restore(database.dump(*flags))
        epochs.append(epoch(database.dsn))
    assert len({*epochs, FOREIGN[:20]}) == 6


def test_a_copy_of_the_disk_reuses_no_version(postgres, cleanup, tmp_path):
    database = cleanup.enter_context(closing(Database()))
    database.start()
    postgres.sql(database.dsn, migrations() + SHOP)
    server = database.primary
    server.shut_down()
    subprocess.run(["cp", "-a", server.data_dir, tmp_path / "copy"], check=True)
    server.start()
    [lost] = query(database.dsn, VERSION, "product/1")
    postgres.sql(database.dsn, EDIT)

    server.shut_down()
    shutil.rmtree(server.data_dir)
    subprocess.run(["cp", "-a", tmp_path / "copy", server.data_dir], check=True)
    server.start()
    with psycopg.connect(database.dsn, autocommit=True) as connection:
        connection.execute("UPDATE products SET price = 0 WHERE id = 1")
        present = version(connection, "product/1")
        assert write(connection, request(present, "product/1"), EDIT)["outcome"] == "grant_expired"

        for seen, expected in ((lost + 1, STALE), (present, OK)):
            renewed = request(seen, "product/1")
            renewed["grant"]["iat"] = 2**40
            assert write(connection, renewed, EDIT)["outcome"] == expected


def test_a_recovery_outdates_only_earlier_versions(agent):
    agent.execute(SHOP)
    earlier = version(agent, "product/1")
    agent.execute(FORGET)
    present = version(agent, "product/1")
    assert write(agent, request(earlier, "product/1"), EDIT)["outcome"] == STALE
    assert write(agent, request(present, "product/1"), EDIT)["version"] == present + 1 > earlier + 1


@pytest.mark.matrix
def test_conflict_with_an_earlier_epoch_does_not_claim_a_change(agent, person):
    agent.execute(SHOP)
    earlier = position(person)
    agent.execute(FORGET)
    present = position(person)

    for positions in ([earlier], [present, earlier], [present, f"product/1={earlier}"]):
        detail = write(agent, checked(*positions), EDIT)["detail"]
        assert detail.startswith("product/1 may have changed, because the database restarted")

    person.execute(EDIT)
    for positions in ([present], [earlier, f"product/1={present}"]):
        assert write(agent, checked(*positions), EDIT)["detail"].startswith(
            "product/1 changed after the read"
        )


def test_read_only_transaction_gets_a_foreign_position_until_a_refill(agent, person):
    agent.execute(SHOP)
    person.execute("SET default_transaction_read_only = on")
    assert write(agent, checked(position(person)), EDIT)["outcome"] == OK

    agent.execute(FORGET)
    assert position(person) == FOREIGN
    assert write(agent, checked(FOREIGN), EDIT)["outcome"] == STALE

    # The call of `fail_write` after that rejection has refilled the table.
    assert write(agent, checked(FOREIGN, f"product/1={position(person)}"), EDIT)["outcome"] == OK


@pytest.mark.matrix
@pytest.mark.parametrize("ending", ["COMMIT", "ROLLBACK"])
def test_reader_waits_for_a_concurrent_refill(agent, person, ending):
    agent.execute(SHOP + FORGET)
    person.execute("BEGIN")
    first = position(person)
    with ThreadPoolExecutor() as pool:
        pid = agent.info.backend_pid
        waiting = pool.submit(position, agent)
        await_block(person, pid)
        person.execute(f"SELECT pg_sleep(0.002); {ending}")

    # On a slow machine, the reader may have given up.
    present = position(agent)
    assert waiting.result()[:20] in (present[:20], FOREIGN[:20])
    assert first[:20] <= present[:20]
    assert write(agent, checked(first), EDIT)["outcome"] == (OK if ending == "COMMIT" else STALE)


@pytest.mark.matrix
def test_open_refill_blocks_neither_a_read_nor_a_write_for_long(agent, person):
    agent.execute(SHOP + FORGET)
    with person.transaction():
        position(person)
        assert position(agent) == FOREIGN
        assert write(agent, checked(FOREIGN), EDIT)["outcome"] == STALE


def test_snapshot_from_before_a_refill_gets_a_foreign_position(agent, person):
    agent.execute(FORGET)
    person.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
    assert position(agent) != FOREIGN
    assert position(person) == FOREIGN


@pytest.mark.matrix
def test_reseed_that_overlaps_a_refill_raises_the_epoch(agent, person):
    for _ in range(10):
        agent.execute(FORGET)
        with person.transaction():
            person.execute("SELECT ringfence.skip_versions(), pg_sleep(0.002)")
            before = position(agent)
        assert before[:20] < position(agent)[:20]


@pytest.mark.matrix
def test_upgrade_raises_the_epoch_and_keeps_a_reader_working(empty, postgres):
    postgres.sql(dsn_of(empty, "postgres"), READER)
    empty.execute(migrations("00[01]*") + migrations("0020*") + SHOP)
    empty.execute("GRANT USAGE ON SCHEMA ringfence TO epoch_reader")
    empty.execute("GRANT SELECT ON ALL TABLES IN SCHEMA ringfence TO epoch_reader")
    reader = dsn_of(empty, "epoch_reader")
    before = epoch(reader)

    migrate(empty)
    upgraded = epoch(reader)
    empty.execute(FORGET)
    assert before < upgraded < epoch(reader) == position(empty)[:20]
