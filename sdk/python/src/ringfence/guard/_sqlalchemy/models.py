"""Keeps the tables of SQLAlchemy's models protected."""

from collections.abc import Sequence
from typing import Any

from sqlalchemy import Connection, text
from sqlalchemy.dialects import postgresql

from ...errors import ConfigurationError
from .._database.connection import Source, connect
from .._database.migrations import migrate
from .._database.owner_connection import transaction_on
from .._protection.tables import (
    Declaration,
    misnaming,
    protect_tables,
    read_tables,
    require_triggers,
    unprotect_dropped,
)
from .resources import Resources

_REMEDY = "call `migrate(connection)` on the result of `protect_models`, after your own migrations"


class ProtectedModels:
    """The resources of an application's tables. `protect_models` returns this."""

    def __init__(self, resources: Resources) -> None:
        dialect: Any = postgresql.dialect
        preparer = dialect(paramstyle="named").identifier_preparer
        self._prefix = resources.prefix
        self._declarations = [
            Declaration(
                table.fullname,
                preparer.format_table(table),
                naming,
                resources.ignored_columns(table),
                resources.independent_columns(table),
                resources.shown_columns(table),
            )
            for table, naming in resources.namings.items()
        ]

    def migrate(self, connection: Connection) -> None:
        """Install the guard's schema, and protect the tables that are new or have changed.

        Call this after your own migrations, as in Alembic's `env.py`. It joins the connection's transaction
        if there is one, and otherwise commits. Pass it to `run_sync` of an async connection.

        Raises:
            ConfigurationError: A table cannot be protected, or its resources would get other names.
        """

        def query(statement: str, parameters: Sequence[object]) -> Any:
            named = {f"p{number}": value for number, value in enumerate(parameters)}
            with transaction_on(connection):
                return connection.execute(text(statement % tuple(f":{name}" for name in named)), named).all()

        migrate(connection)
        unprotect_dropped(query, self._declarations)
        protect_tables(query, connection, list(read_tables(query, self._declarations)))

    def _require_protected(self, database: Source) -> None:
        """Fail if the database would not check the rows under the names that the routes use. Blocks."""
        with connect(database) as connection:
            tables = require_triggers(
                lambda statement, parameters: connection.execute(statement, parameters).fetchall(),
                self._declarations,
                _REMEDY,
            )
        if problem := misnaming(tables):
            raise ConfigurationError(f"{problem}; {_REMEDY}")
