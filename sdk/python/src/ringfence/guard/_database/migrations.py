"""Installs and upgrades the `ringfence` schema, with the same lock and steps as the Rust guard."""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from importlib.resources import files
from pathlib import Path
from typing import Any

from ...errors import ConfigurationError
from .connection import Source, connect
from .owner_connection import Run, transaction_on

# A step raises the version only if older guards cannot use its result.
_MAX_SCHEMA_VERSION = 5
_AFTER_SCHEMA_DUMP = "0000_after_schema_dump.sql"
_REPLICA_IDENTITY = "0001_tables_with_replication.sql"
_RUN_YIELDING = "0019_before_migrations.sql"
# This needs the CREATE privilege on the database even if the schema exists.
_CREATE_SCHEMA = "CREATE SCHEMA IF NOT EXISTS ringfence;"
_ENSURE_SCHEMA = (
    "DO $$ BEGIN IF to_regnamespace('ringfence') IS NULL THEN CREATE SCHEMA ringfence; END IF; END $$"
)
# `run_yielding` retries within one statement, for `lock_timeout` or two minutes. Its last try can add 2 s.
_EXTEND_TIMEOUT = """
    SELECT set_config('statement_timeout', least(own.setting::bigint + 3000
        + coalesce(nullif(waiting.setting::bigint, 0), 120000), 2147483647)::text, true)
    FROM pg_settings AS own, pg_settings AS waiting
    WHERE own.name = 'statement_timeout' AND waiting.name = 'lock_timeout'"""


def migrate(database: Source | Any) -> None:
    """Apply pending migrations in one transaction. Several processes may call this at once.

    If a table is in use, this yields to other writers and retries, for two minutes or the connection's
    `lock_timeout`.

    `database` can also be the open connection of your own migration, whose transaction this then joins:
    `schema_editor.connection` in Django, `op.get_bind()` in Alembic, or a psycopg connection.
    """
    is_source = isinstance(database, str) or callable(database)
    with connect(database) if is_source else nullcontext(database) as db, yielding_transaction(db) as run:
        run("SELECT pg_advisory_xact_lock(hashtext('ringfence.schema_version'))")
        run(_scripts()[_AFTER_SCHEMA_DUMP])
        if not (pending := _pending(run)):
            return

        run(_ENSURE_SCHEMA)
        if _RUN_YIELDING in pending:
            run(pending[_RUN_YIELDING])
        scripts = ", ".join(
            f"$script${text.replace(_CREATE_SCHEMA, '')}$script$" for text in pending.values()
        )
        run(f"SELECT ringfence.run_yielding('migrate the schema ringfence', ARRAY[{scripts}])")


@contextmanager
def yielding_transaction(connection: Any) -> Iterator[Run]:
    """Begin a transaction whose `statement_timeout` leaves time for the retries of a wait for tables."""
    with transaction_on(connection) as run:
        own_timeout = run("SELECT setting::integer FROM pg_settings WHERE name = 'statement_timeout'")
        if own_timeout:
            run(_EXTEND_TIMEOUT)
        yield run
        # The application's migration may continue in this transaction.
        run(f"SET LOCAL statement_timeout = {own_timeout}")


def require_migrated(database: Source) -> None:
    with connect(database) as connection, transaction_on(connection) as run:
        if _pending(run):
            raise outdated_schema()


def outdated_schema() -> ConfigurationError:
    return ConfigurationError(
        "the `ringfence` schema is missing or out of date; call `ringfence.guard.migrate(database)`"
    )


def _pending(run: Run) -> dict[str, str]:
    version = _highest(run, "ringfence.schema_version", "version")
    if version > _MAX_SCHEMA_VERSION:
        raise ConfigurationError(
            f"the `ringfence` schema has version {version}, but the newest supported version is "
            f"{_MAX_SCHEMA_VERSION}; upgrade the ringfence package"
        )
    applied = max(version, _highest(run, "ringfence.migrations", "step"))
    return {
        name: script
        for name, script in sorted(_scripts().items())
        if int(name[:4]) > applied or (name == _REPLICA_IDENTITY and applied < _MAX_SCHEMA_VERSION)
    }


def _scripts() -> dict[str, str]:
    directory = files("ringfence.guard") / "sql"
    if not directory.is_dir():
        # Only a built package has its own copy. This is a checkout, as in an editable installation.
        directory = Path(__file__).resolve().parents[6] / "crates/guard/sql"
    return {file.name: file.read_bytes().decode() for file in directory.iterdir()}


def _highest(run: Run, table: str, column: str) -> int:
    if run(f"SELECT to_regclass('{table}') IS NULL"):
        return 0
    return int(run(f"SELECT coalesce(max({column}), 0) FROM {table}"))
