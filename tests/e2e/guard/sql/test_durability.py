"""The claim of an external effect survives a crash of PostgreSQL."""

import os
import signal
from contextlib import closing, suppress
from pathlib import Path

import psycopg

from harness import Postgres, wait_until

from .support import attempt_for, judge, value

WAL_WRITER = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter'"
IS_IDLE = "SELECT wait_event ILIKE 'WalWriterMain' FROM pg_stat_activity WHERE backend_type = 'walwriter'"


def reconnect(dsn):
    with suppress(psycopg.OperationalError):
        return psycopg.connect(dsn, autocommit=True)


def is_disconnected(database):
    with suppress(psycopg.OperationalError):
        database.execute("SELECT")
    return database.closed


def pause_if_idle(database, pid):
    """Pause the WAL writer. A busy one may hold a lock that commits need, so it is resumed."""
    os.kill(pid, signal.SIGSTOP)
    wait_until("the WAL writer is paused", lambda: "State:\tT" in Path(f"/proc/{pid}/status").read_text())
    if not (idle := value(database, IS_IDLE)):
        os.kill(pid, signal.SIGCONT)
    return idle


def test_claim_survives_a_crash_with_asynchronous_commits(start_releases, run, name, cleanup):
    server = cleanup.enter_context(closing(Postgres()))
    dsn = server.create_database()
    server.sql(dsn, "ALTER SYSTEM SET autovacuum = off; ALTER SYSTEM SET bgwriter_lru_maxpages = 0")
    server.sql(dsn, "SELECT pg_reload_conf(); CREATE TABLE control ()")
    start_releases("rust", dsn)
    older = run.acquire(f"release/{name}")
    run.call("DELETE", f"/v1/leases/{older['id']}")
    claim = attempt_for(run.acquire(f"release/{name}"), deadline_ms=600_000)

    with psycopg.connect(dsn, autocommit=True, options="-c synchronous_commit=off") as database:
        # A paused WAL writer cannot flush an asynchronous commit. Killing it forces crash recovery.
        writer = value(database, WAL_WRITER)
        try:
            wait_until("the WAL writer is idle", lambda: pause_if_idle(database, writer))
            assert judge(database, claim) == "permitted"
            database.execute("INSERT INTO control DEFAULT VALUES")
        finally:
            os.kill(writer, signal.SIGKILL)
        wait_until("PostgreSQL has crashed", lambda: is_disconnected(database))

    with wait_until("PostgreSQL has recovered", lambda: reconnect(dsn)) as database:
        assert value(database, "SELECT count(*) FROM control") == 0, "the crash lost no asynchronous commit"
        assert judge(database, attempt_for(older, deadline_ms=600_000)) == "stale_fence"
        assert judge(database, claim) == "operation_in_progress"
