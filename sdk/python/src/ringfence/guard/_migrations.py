"""Installs and upgrades the `ringfence` schema, with the same lock and steps as the Rust guard."""

from importlib.resources import files

from ..errors import ConfigurationError
from ._connection import Connection, Source, connect

# A step raises the version only if older guards cannot use its result.
_MAX_SCHEMA_VERSION = 5
_REPLICA_IDENTITY = "0001_tables_with_replication.sql"
# This needs the CREATE privilege on the database even if the schema exists.
_CREATE_SCHEMA = b"CREATE SCHEMA IF NOT EXISTS ringfence;"
_ENSURE_SCHEMA = (
    b"DO $$ BEGIN IF to_regnamespace('ringfence') IS NULL THEN CREATE SCHEMA ringfence; END IF; END $$;"
)


def migrate(database: Source) -> None:
    """Apply pending migrations in one transaction. Several processes may call this at once."""
    with connect(database) as connection, connection.transaction():
        connection.execute("SELECT pg_advisory_xact_lock(hashtext('ringfence.schema_version'))")
        for script in _pending(connection):
            connection.execute(script.replace(_CREATE_SCHEMA, _ENSURE_SCHEMA))


def require_migrated(database: Source) -> None:
    with connect(database) as connection:
        if _pending(connection):
            raise ConfigurationError(
                "the `ringfence` schema is missing or out of date; call `ringfence.guard.migrate(database)`"
            )


def _pending(connection: Connection) -> list[bytes]:
    version = _highest(connection, "ringfence.schema_version", "version")
    if version > _MAX_SCHEMA_VERSION:
        raise ConfigurationError(
            f"the `ringfence` schema has version {version}, but the newest supported version is "
            f"{_MAX_SCHEMA_VERSION}; upgrade the ringfence package"
        )
    applied = max(version, _highest(connection, "ringfence.migrations", "step"))
    scripts = sorted((files("ringfence.guard") / "sql").iterdir(), key=lambda file: file.name)
    return [
        file.read_bytes()
        for file in scripts
        if int(file.name[:4]) > applied or (file.name == _REPLICA_IDENTITY and applied < _MAX_SCHEMA_VERSION)
    ]


def _highest(connection: Connection, table: str, column: str) -> int:
    if connection.execute("SELECT to_regclass(%s)", [table]).fetchone() == (None,):
        return 0
    [(number,)] = connection.execute(f"SELECT coalesce(max({column}), 0) FROM {table}")
    return int(number)
