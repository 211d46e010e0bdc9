"""Databases of the guard, from the dumps of a release."""

import time

from harness import Postgres

from .releases import Release

# From migration 25, the guard notices a restore by itself. This makes it see the server that wrote the dump.
HIDE_RESTORE = """
    UPDATE ringfence.history SET timeline = DEFAULT, last_start_unix_ms = started_unix_ms,
        first_start_unix_ms = first_start_unix_ms + started_unix_ms - last_start_unix_ms
    FROM ringfence.last_start(0) AS started_unix_ms;
    UPDATE ringfence.protected_tables SET layout = ringfence.layout_of(to_regclass(table_name))
    WHERE number > 0"""


def restore_dump(postgres: Postgres, release: Release, name: str) -> str:
    """Load a dump into a new database, and return its DSN."""
    dsn = postgres.create_database()
    postgres.sql(dsn, release.read_bytes(name).decode())
    return dsn


def as_left_by(postgres: Postgres, release: Release, name: str) -> str:
    """Like `restore_dump`, but the database looks as if the release's guard had just written to it."""
    dsn = restore_dump(postgres, release, name)
    # A guard replays a response only within its retention period.
    postgres.sql(dsn, f"UPDATE ringfence.operations SET ended_unix_ms = {int(time.time() * 1000)}")
    if release.level >= 17:
        postgres.sql(dsn, HIDE_RESTORE)
    return dsn
