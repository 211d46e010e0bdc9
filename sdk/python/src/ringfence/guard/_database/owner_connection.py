"""Runs SQL on the connection of an application's migration, whichever driver it has."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import psycopg
from psycopg.rows import tuple_row

from ...errors import ConfigurationError

Run = Callable[[str], Any]
"""Runs one statement without parameters, and returns the first value of its result, if it has one."""


@contextmanager
def transaction_on(connection: Any) -> Iterator[Run]:
    """Begin a transaction, or a savepoint within the migration's own."""
    if isinstance(connection, psycopg.Connection):
        with connection.transaction(), connection.cursor(row_factory=tuple_row) as cursor:
            yield lambda statement: _run(cursor, statement)
    elif getattr(connection, "vendor", None) == "postgresql":
        from django.db import transaction

        with transaction.atomic(connection.alias), connection.cursor() as cursor:
            yield lambda statement: _run(cursor, statement)
    elif _is_sqlalchemy(connection):
        with connection.begin_nested() if connection.in_transaction() else connection.begin():
            yield lambda statement: _run_in_sqlalchemy(connection, statement)
    else:
        raise ConfigurationError(
            f"cannot install the schema through this {type(connection).__name__}; pass a URL or an open "
            "PostgreSQL connection, such as `schema_editor.connection` or `op.get_bind()`"
        )


def _is_sqlalchemy(connection: Any) -> bool:
    is_synchronous = hasattr(connection, "exec_driver_sql") and not hasattr(connection, "run_sync")
    return is_synchronous and connection.dialect.name == "postgresql"


def _run(cursor: Any, statement: str) -> Any:
    cursor.execute(statement)
    return cursor.fetchone()[0] if cursor.description else None


def _run_in_sqlalchemy(connection: Any, statement: str) -> Any:
    result = connection.exec_driver_sql(statement, execution_options={"no_parameters": True})
    return result.scalar() if result.returns_rows else None
