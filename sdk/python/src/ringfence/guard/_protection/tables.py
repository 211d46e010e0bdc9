"""Compares the tables that `protect_models` has declared with the protected ones, and protects the rest."""

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from ..._common.log import guard_log as log
from ...errors import ConfigurationError
from .._common.rejection import Json
from .._database.migrations import yielding_transaction
from .naming import Naming, cannot_protect

Query = Callable[[str, Sequence[object]], Sequence[Any]]
"""Returns the rows of a statement whose parameters are written as `%s`."""

HAS_SCHEMA = "SELECT to_regproc('ringfence.describe_tables') IS NOT NULL"
_DESCRIBE = "SELECT ringfence.describe_tables(CAST(%s AS text[]))::text"
_KEEP = """
    SELECT ringfence.keep_protection(
        CAST(%s AS text)::regclass, %s,
        CAST(%s AS text[]), CAST(%s AS text[]), CAST(%s AS text[]), CAST(%s AS text[]), CAST(%s AS text[]))"""
_UNPROTECT = "SELECT ringfence.unprotect(CAST(%s AS text))::text"
_EXCLUDE = "SELECT ringfence.exclude(CAST(%s AS text)::regclass)::text"
_PROTECT = """
    SELECT ringfence.protect(
        CAST(%s AS text)::regclass, %s,
        CAST(%s AS text[]), CAST(%s AS text[]), CAST(%s AS text[]), CAST(%s AS text[]), CAST(%s AS text[]))"""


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
    soft_delete: set[str]


class Protection(NamedTuple):
    template: str
    ignore: list[str]
    independent: list[str]
    show: list[str]
    generated: list[str]
    soft_delete: list[str]


class Table(NamedTuple):
    label: str
    name: str
    wanted: Protection
    installed: Protection | None
    entries: list[Json]
    """The names and templates under which the database knows the table, as `describe_tables` lists them."""


def describe_tables(query: Query, names: list[str] | None) -> list[Json]:
    return list(json.loads(query(_DESCRIBE, [names])[0][0]))


def read_tables(query: Query, declarations: Sequence[Declaration]) -> Iterator[Table]:
    described = describe_tables(query, [each.name for each in declarations])
    for each, found in zip(declarations, described, strict=True):
        # The database can be at an earlier migration than the models.
        if (present := set(found["columns"])).issuperset(each.naming.key):
            ignore, independent = sorted(present & each.ignore), sorted(present & each.independent)
            show = [column for column in dict.fromkeys(each.show) if column in present]
            generated, soft_delete = sorted(present & each.generated), sorted(present & each.soft_delete)
            wanted = Protection(each.naming.template, ignore, independent, show, generated, soft_delete)
            yield Table(each.label, each.name, wanted, _installed(found["installed"]), found["entries"])


def _installed(options: Json | None) -> Protection | None:
    if not options:
        return None
    ignore, independent, generated, soft_delete = (
        sorted(options[name]) for name in ("ignore", "independent", "generated", "soft_delete")
    )
    return Protection(options["template"], ignore, independent, options["show"], generated, soft_delete)


def require_triggers(query: Query, declarations: Sequence[Declaration], remedy: str) -> list[Table]:
    """Fail if a declared table lacks its triggers, because agents would change its rows unchecked."""
    if not query(HAS_SCHEMA, [])[0][0]:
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
    collections = {each.naming.collection.partition("/")[0] for each in declarations}
    for entry in describe_tables(query, None):
        if entry["is_dropped"] and entry["template"].partition("/")[0] in collections:
            query(_UNPROTECT, [entry["table_name"]])


def exclude_tables(query: Query, names: Iterable[str]) -> None:
    """Let agents' handlers change the tables that the owner has left out. The names are quoted."""
    listed = list(names)
    for name, found in zip(listed, describe_tables(query, listed), strict=True):
        # The database can be at an earlier migration than the models, and a model can stand for a view.
        if found["is_table"] and not found["is_excluded"]:
            query(_EXCLUDE, [name])


def protect_tables(query: Query, connection: Any, tables: Sequence[Table]) -> None:
    _require_same_templates(tables)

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


def _require_same_templates(tables: Sequence[Table]) -> None:
    """Rules and leases name the present resources, so only the owner may rename them."""
    changes, calls = [], []
    for table in tables:
        if table.installed == table.wanted:
            continue
        for entry in table.entries:
            # `protect` accepts a template that follows a renamed column.
            if entry["template"] != table.wanted.template and entry["has_columns"]:
                changes.append(f"{entry['table_name']} from {entry['template']} to {table.wanted.template}")
                calls.append("ringfence.unprotect('{}')".format(entry["table_name"].replace("'", "''")))

    if changes:
        raise ConfigurationError(
            f"`protect_models` would rename the resources of {', '.join(changes)}; stop the agents, adapt "
            f"the rules that name those resources, run `SELECT {', '.join(calls)};` and run `migrate` again"
        )


def _protect_if_changed(query: Query, connection: Any, table: Table) -> None:
    """A call of `protect` locks the table, and outdates every read of it."""
    if query(_KEEP, [table.name, *table.wanted])[0][0]:
        return

    log.info("protecting %s as %s", table.name, table.wanted.template)
    with yielding_transaction(connection):
        query(_PROTECT, [table.name, *table.wanted])
