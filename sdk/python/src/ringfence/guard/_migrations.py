"""Installs and upgrades the `ringfence` schema, with the same lock and steps as the Rust guard."""

from contextlib import nullcontext
from importlib.resources import files
from pathlib import Path
from typing import Any

from ..errors import ConfigurationError
from ._connection import Source, connect
from ._owner_connection import Run, transaction_on

# A step raises the version only if older guards cannot use its result.
_MAX_SCHEMA_VERSION = 5
_AFTER_SCHEMA_DUMP = "0000_after_schema_dump.sql"
_REPLICA_IDENTITY = "0001_tables_with_replication.sql"
# This needs the CREATE privilege on the database even if the schema exists.
_CREATE_SCHEMA = b"CREATE SCHEMA IF NOT EXISTS ringfence;"
_ENSURE_SCHEMA = (
    b"DO $$ BEGIN IF to_regnamespace('ringfence') IS NULL THEN CREATE SCHEMA ringfence; END IF; END $$;"
)


def migrate(database: Source | Any) -> None:
    """Apply pending migrations in one transaction. Several processes may call this at once.

    `database` can also be the open connection of your own migration, whose transaction this then joins:
    `schema_editor.connection` in Django, `op.get_bind()` in Alembic, or a psycopg connection.
    """
    is_source = isinstance(database, str) or callable(database)
    with connect(database) if is_source else nullcontext(database) as db, transaction_on(db) as run:
        run("SELECT pg_advisory_xact_lock(hashtext('ringfence.schema_version'))")
        run(_scripts()[_AFTER_SCHEMA_DUMP].decode())
        for script in _pending(run):
            text = script.replace(_CREATE_SCHEMA, _ENSURE_SCHEMA).decode()
            # asyncpg takes only one statement at a time.
            run(f"DO $migration$ BEGIN EXECUTE $script${text}$script$; END $migration$")


def require_migrated(database: Source) -> None:
    with connect(database) as connection, transaction_on(connection) as run:
        if _pending(run):
            raise ConfigurationError(
                "the `ringfence` schema is missing or out of date; call `ringfence.guard.migrate(database)`"
            )


def _pending(run: Run) -> list[bytes]:
    version = _highest(run, "ringfence.schema_version", "version")
    if version > _MAX_SCHEMA_VERSION:
        raise ConfigurationError(
            f"the `ringfence` schema has version {version}, but the newest supported version is "
            f"{_MAX_SCHEMA_VERSION}; upgrade the ringfence package"
        )
    applied = max(version, _highest(run, "ringfence.migrations", "step"))
    return [
        script
        for name, script in sorted(_scripts().items())
        if int(name[:4]) > applied or (name == _REPLICA_IDENTITY and applied < _MAX_SCHEMA_VERSION)
    ]


def _scripts() -> dict[str, bytes]:
    directory = files("ringfence.guard") / "sql"
    if not directory.is_dir():
        # Only a built package has its own copy. This is a checkout, as in an editable installation.
        directory = Path(__file__).resolve().parents[5] / "crates/guard/sql"
    return {file.name: file.read_bytes() for file in directory.iterdir()}


def _highest(run: Run, table: str, column: str) -> int:
    if run(f"SELECT to_regclass('{table}') IS NULL"):
        return 0
    return int(run(f"SELECT coalesce(max({column}), 0) FROM {table}"))
