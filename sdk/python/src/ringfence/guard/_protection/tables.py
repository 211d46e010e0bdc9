"""Compares the tables that `protect_models` has declared with the protected ones, and protects the rest."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from ..._common.log import guard_log as log
from ...errors import ConfigurationError
from .._database.migrations import yielding_transaction
from .naming import Naming, cannot_protect

Query = Callable[[str, Sequence[object]], Sequence[Any]]
"""Returns the rows of a statement whose parameters are written as `%s`."""

_HAS_SCHEMA = "SELECT to_regproc('ringfence.free_columns') IS NOT NULL"
_COLUMNS = """
    SELECT to_regclass(name)::oid, ringfence.columns_of(to_regclass(name))
    FROM unnest(CAST(%s AS text[])) AS name"""
# This leaves out a table that was renamed, or whose triggers are disabled.
_INSTALLED = """
    SELECT relation::oid, template, ignore, independent, show, generated
    FROM ringfence.installed_recorders() JOIN ringfence.protected_tables USING (number)
    WHERE to_regclass(table_name) = relation AND ringfence.layout_of(relation) IS NOT NULL"""
_IS_PROTECTED = """
    SELECT ringfence.is_protected_as(
        CAST(%s AS text)::regclass, %s,
        CAST(%s AS text[]), CAST(%s AS text[]), CAST(%s AS text[]), CAST(%s AS text[]))"""
_REFRESH_COLUMNS = "SELECT ringfence.refresh_columns(CAST(%s AS text)::regclass)"
_UNPROTECT_DROPPED = """
    SELECT ringfence.unprotect(table_name) FROM ringfence.protected_tables
    WHERE to_regclass(table_name) IS NULL AND split_part(template, '/', 1) = ANY (CAST(%s AS text[]))
        AND number NOT IN (SELECT number FROM ringfence.installed_recorders())"""
# The database can be at an earlier migration than the models, and a model can stand for a view.
_EXCLUDE = """
    SELECT ringfence.exclude(oid) FROM unnest(CAST(%s AS text[])) AS name
    JOIN pg_class ON oid = to_regclass(name) WHERE relkind IN ('r', 'p')"""
# `protect` rejects these. It accepts a template that follows a renamed column.
_OTHER_TEMPLATE = """
    SELECT table_name, quote_literal(table_name), template
    FROM CAST(%s AS text) AS wanted, ringfence.protections_of(wanted)
    WHERE template <> %s AND ringfence.template_columns(template) <@ ringfence.columns_of(wanted::regclass)"""
_PROTECT = """
    SELECT ringfence.protect(
        CAST(%s AS text)::regclass, %s,
        CAST(%s AS text[]), CAST(%s AS text[]), CAST(%s AS text[]), CAST(%s AS text[]))"""


class Declaration(NamedTuple):
    label: str
    """The name by which the owner knows the model."""
    name: str
    """The table's quoted name."""
    naming: Naming
    ignore: set[str]
    independent: set[str]
    show: list[str]
    """The shown columns, of which the first names a row."""
    generated: set[str]


class Protection(NamedTuple):
    template: str
    ignore: list[str]
    independent: list[str]
    show: list[str]
    generated: list[str]


class Table(NamedTuple):
    label: str
    name: str
    wanted: Protection
    installed: Protection | None


def read_tables(query: Query, declarations: Sequence[Declaration]) -> Iterator[Table]:
    installed = {
        relation: Protection(template, sorted(ignore), sorted(independent), show, sorted(generated))
        for relation, template, ignore, independent, show, generated in query(_INSTALLED, [])
    }

    found = query(_COLUMNS, [[each.name for each in declarations]])
    for each, (relation, columns) in zip(declarations, found, strict=True):
        # The database can be at an earlier migration than the models.
        if (present := set(columns)).issuperset(each.naming.key):
            ignore, independent = sorted(present & each.ignore), sorted(present & each.independent)
            show = [column for column in dict.fromkeys(each.show) if column in present]
            generated = sorted(present & each.generated)
            wanted = Protection(each.naming.template, ignore, independent, show, generated)
            yield Table(each.label, each.name, wanted, installed.get(relation))


def require_triggers(query: Query, declarations: Sequence[Declaration], remedy: str) -> list[Table]:
    """Fail if a declared table lacks its triggers, because agents would change its rows unchecked."""
    if not query(_HAS_SCHEMA, [])[0][0]:
        raise ConfigurationError(f"the `ringfence` schema is out of date; {remedy}")

    tables = list(read_tables(query, declarations))
    for table in tables:
        if not table.installed:
            raise ConfigurationError(f"{table.name} is not protected as {table.wanted.template}; {remedy}")
    return tables


def misnaming(tables: Iterable[Table]) -> str | None:
    for table in tables:
        if not table.installed or table.installed.template != table.wanted.template:
            present = f"as {table.installed.template}" if table.installed else "under no name"
            return f"{table.label} is declared as {table.wanted.template}, but protected {present}"
    return None


def unprotect_dropped(query: Query, declarations: Sequence[Declaration]) -> None:
    """The entry of a dropped table would fail every write to the resources of which it was a part."""
    query(_UNPROTECT_DROPPED, [list({each.naming.collection.partition("/")[0] for each in declarations})])


def exclude_tables(query: Query, names: Iterable[str]) -> None:
    """Let agents' handlers change the tables that the owner has left out. The names are quoted."""
    query(_EXCLUDE, [list(names)])


def protect_tables(query: Query, connection: Any, tables: Sequence[Table]) -> None:
    _require_same_templates(query, tables)

    # Outside a migration's transaction, each table has its own, so that people never wait for more than one.
    for table in tables:
        try:
            _protect_if_changed(query, connection, table)
        except Exception as error:
            # An ORM wraps the driver's error. psycopg2 has another name for its code.
            cause = error.__cause__
            if "RF400" not in (getattr(cause, "sqlstate", None), getattr(cause, "pgcode", None)):
                raise
            problem = str(cause).partition("\n")[0]
            raise cannot_protect(table.label, f"{problem}, choose a template in `resources`") from error


def _require_same_templates(query: Query, tables: Sequence[Table]) -> None:
    """Rules and leases name the present resources, so only the owner may rename them."""
    changes, calls = [], []
    for table in tables:
        if table.installed == table.wanted:
            continue
        for name, literal, template in query(_OTHER_TEMPLATE, [table.name, table.wanted.template]):
            changes.append(f"{name} from {template} to {table.wanted.template}")
            calls.append(f"ringfence.unprotect({literal})")

    if changes:
        raise ConfigurationError(
            f"`protect_models` would rename the resources of {', '.join(changes)}; stop the agents, adapt "
            f"the rules that name those resources, run `SELECT {', '.join(calls)};` and run `migrate` again"
        )


def _protect_if_changed(query: Query, connection: Any, table: Table) -> None:
    """A call of `protect` locks the table, and outdates every read of it."""
    if query(_IS_PROTECTED, [table.name, *table.wanted])[0][0]:
        query(_REFRESH_COLUMNS, [table.name])
        return

    log.info("protecting %s as %s", table.name, table.wanted.template)
    with yielding_transaction(connection):
        query(_PROTECT, [table.name, *table.wanted])
