"""Stops a protected handler's write to an unprotected table to which `schema_translate_map` sends a model.

The check at startup cannot find that table, because each request can have another map.
"""

from collections.abc import Mapping
from contextlib import closing
from typing import Any
from weakref import WeakSet

from sqlalchemy import Connection, Table
from sqlalchemy.dialects import postgresql

from ...errors import ConfigurationError
from .confinement import written_tables
from .database import IDENTITY
from .protected_names import protected_among, regclass_of
from .tags import current_watch

DECLARED: WeakSet[Table] = WeakSet()
"""The tables of `protect_models`."""

_DIALECT: Any = postgresql.dialect
_PREPARER = _DIALECT(paramstyle="named").identifier_preparer


def quoted_name(schema: str | None, name: str) -> str:
    table = str(_PREPARER.quote(name))
    return f"{_PREPARER.quote_schema(schema)}.{table}" if schema else table


def translated_schemas(connection: Connection, options: Mapping[str, Any]) -> dict[str | None, str]:
    """Return the `schema_translate_map` among execution options, with the schema that `None` stands for."""
    default = str(connection.dialect.default_schema_name)
    return {own: target or default for own, target in (options.get("schema_translate_map") or {}).items()}


def check_translated(
    connection: Connection, _cursor: object, statement: str, _: object, context: Any, *__: object
) -> None:
    """A listener for `before_cursor_execute`."""
    if not (watch := current_watch()) or not context or connection.dialect.name != "postgresql":
        return
    if not (schemas := translated_schemas(connection, context.execution_options)):
        return

    written = {name.replace(" . ", ".") for name in written_tables(statement)} - watch.checked_tables
    declared = (quoted_name(schemas[each.schema], each.name) for each in DECLARED if each.schema in schemas)
    for name in written.intersection(declared) if written else ():
        query = f"SELECT {IDENTITY} WHERE {regclass_of(name)} > 0 AND NOT EXISTS ({protected_among([name])})"
        with closing(connection.connection.cursor()) as cursor:
            cursor.execute(query)
            row = cursor.fetchone()
        if row and watch.is_own_database(row[0]):
            error = ConfigurationError(
                f"`schema_translate_map` sends a model to {name}, which is not protected; call `migrate` on "
                "the result of `protect_models` with a connection that has the same map, as in "
                "`models.migrate(connection.execution_options(schema_translate_map=…))`"
            )
            watch.fail(error)
            raise error
    watch.checked_tables |= written
