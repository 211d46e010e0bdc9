"""Keeps the tables of SQLAlchemy's models protected."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from sqlalchemy import Connection, Table, text

from ...errors import ConfigurationError
from ...names import resource_id
from .._database.connection import Source, connect
from .._database.migrations import migrate
from .._database.owner_connection import transaction_on
from .._database.translated_tables import DECLARED, quoted_name, translated_schemas
from .._protection.naming import parse_template
from .._protection.tables import (
    Declaration,
    Query,
    exclude_tables,
    misnaming,
    protect_tables,
    read_tables,
    require_triggers,
    unprotect_dropped,
)
from .resources import Resources

_REMEDY = (
    "call `migrate(connection)` on the result of `protect_models`, after your own migrations, "
    "and then `connection.commit()`"
)


class ProtectedModels:
    """The resources of an application's tables. `protect_models` returns this."""

    def __init__(self, resources: Resources) -> None:
        self._resources = resources
        self._prefix = resources.prefix
        self._declarations = [self._declaration(table, table.schema) for table in resources.namings]
        DECLARED.update(resources.namings)

    def migrate(self, connection: Connection) -> None:
        """Install the guard's schema, and protect the tables that are new or have changed.

        Call this after your own migrations, as in Alembic's `env.py`. It joins the connection's transaction
        if there is one, and otherwise commits. Pass it to `run_sync` of an async connection.
        It does not work with `alembic upgrade --sql`, which has no connection.

        If the connection has a `schema_translate_map`, this also protects the tables to which that leads.
        Their resources include the schema, as in `shop/acme/products/7`.

        Before Alembic 1.18, autogenerate with `include_schemas=True` needs an `include_name` function that
        leaves out the schema `ringfence`.

        Raises:
            ConfigurationError: A table cannot be protected, or its resources would get other names.
        """

        def query(statement: str, parameters: Sequence[object]) -> Any:
            named = {f"p{number}": value for number, value in enumerate(parameters)}
            with transaction_on(connection):
                return connection.execute(text(statement % tuple(f":{name}" for name in named)), named).all()

        migrate(connection)
        unprotect_dropped(query, self._declarations)
        excluded = self._resources.excluded
        exclude_tables(query, (quoted_name(table.schema, table.name) for table in excluded))
        protect_tables(query, connection, list(read_tables(query, self._declarations)))

        if schemas := translated_schemas(connection, connection.get_execution_options()):
            translated = (quoted_name(schemas[it.schema], it.name) for it in excluded if it.schema in schemas)
            exclude_tables(query, translated)
            tables = read_tables(query, list(self._translated(query, schemas)))
            # The owner may have protected a tenant's table by hand, under a name that rules already use.
            kept = [it for it in tables if not it.installed or it.installed.template == it.wanted.template]
            protect_tables(query, connection, kept)

    def _declaration(self, table: Table, schema: str | None) -> Declaration:
        resources = self._resources
        return Declaration(
            f"{schema}.{table.name}" if schema else table.name,
            quoted_name(schema, table.name),
            resources.namings[table],
            resources.ignored_columns(table),
            resources.independent_columns(table),
            resources.shown_columns(table),
            resources.generated_columns(table),
            resources.soft_delete_columns(table),
        )

    def _translated(self, query: Query, schemas: Mapping[str | None, str]) -> Iterator[Declaration]:
        tables = [table for table in self._resources.namings if table.schema in schemas]
        declarations = {table: self._declaration(table, schemas[table.schema]) for table in tables}
        installed = {each.name: each.installed for each in read_tables(query, [*declarations.values()])}

        for table, declaration in declarations.items():
            owner, collection = self._resources.owner(table), declaration.naming.collection
            if owner in declarations:
                present = installed.get(declarations[owner].name)
                naming = present and parse_template(present.template)
                collection = (
                    naming.collection if naming else self._in_schema(collection, schemas[owner.schema])
                )
            yield declaration._replace(naming=replace(declaration.naming, collection=collection))

    def _in_schema(self, collection: str, schema: str) -> str:
        """Under one name, a read of one tenant's row would count for another tenant's."""
        prefix = f"{self._prefix}/" if collection.startswith(f"{self._prefix}/") else ""
        return f"{prefix}{resource_id(schema)}/{collection.removeprefix(prefix)}"

    def _other_columns(self, collection: str) -> set[str]:
        """Return the columns of a collection's table that are not in the names of its resources."""
        return {
            column.name
            for table, naming in self._resources.namings.items()
            if naming.collection == collection and not naming.is_part
            for column in table.columns
            if column.name not in naming.key
        }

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
