"""Keeps a protected handler from updating or deleting a model's rows in another database than the guard's.

Nothing there is compared with the agent's reads, so the handler could overwrite a person's edit. As in an
unprotected table of the guard's own database, it may insert, and the owner can exclude a table.
"""

import functools
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any

from django.apps import apps
from django.db import connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import Model

from .._common.rejection import Rejection
from .._database.confinement import replaces_rows, written_tables
from .._database.protected_names import protected_among
from .._database.psycopg_patches import text_of
from .._database.tags import Watch, current_watch
from .._protection.tables import HAS_SCHEMA, describe_tables
from .models import is_excluded


@contextmanager
def checking_other_databases(using: str) -> Iterator[None]:
    """Enter this in the handler of a write that the database `using` checks."""
    with ExitStack() as stack:
        if watch := current_watch():
            for alias in set(connections) - {using}:
                stack.enter_context(connections[alias].execute_wrapper(functools.partial(_execute, watch)))
        yield


def _execute(
    watch: Watch, plain: Callable[..., object], query: Any, params: object, many: bool, context: Any
) -> object:
    connection = context["connection"]
    text = query if isinstance(query, str) else text_of(query, connection.connection)
    # A guarded view that the handler calls has its own checks.
    model = _unchecked_model(connection, text) if current_watch() is watch else None
    if not model:
        return plain(query, params, many, context)

    # `save` tries an update before it inserts a row with a given key, so only the row count can decide.
    with transaction.atomic(connection.alias):
        if text.startswith(("UPDATE ", "DELETE ")) and ";" not in text:
            result, cursor = plain(query, params, many, context), context["cursor"]
            # SQLite counts the rows of `RETURNING` only once they are fetched.
            if cursor.rowcount == 0 and not (connection.vendor == "sqlite" and cursor.description):
                return result

        rejection = Rejection(
            "action_not_permitted",
            f"the write updates or deletes rows of {model._meta.label} in the database {connection.alias!r}, "
            "which the guard does not check, so it could overwrite an edit; if agents may change that model "
            "unchecked, the service's owner must list it in the `exclude` of `protect_models`, or change it "
            "in `transaction.on_commit`",
        )
        watch.fail(rejection)
        raise rejection


def _unchecked_model(connection: BaseDatabaseWrapper, query: str) -> type[Model] | None:
    """Return a model whose rows the query can replace, although the owner has not allowed that."""
    query = query.replace("`", '"')  # MySQL's quotes.
    names = {_bare_name(name) for name in written_tables(query)}
    if not (names and replaces_rows(query)):
        return None

    for model in apps.get_models(include_auto_created=True):
        table = model._meta.db_table
        is_written = not model._meta.proxy and _bare_name(table) in names
        if is_written and not is_excluded(model) and not _is_declared_in(connection, table):
            return model
    return None


def _bare_name(table: str) -> str:
    return table.rpartition(".")[2].strip('" ').lower()


def _is_declared_in(connection: BaseDatabaseWrapper, table: str) -> bool:
    """Whether that database has excluded the table, or has triggers that check the statement's tag."""
    if connection.vendor != "postgresql":
        return False

    name = connection.ops.quote_name(table)
    with connection.cursor() as cursor:

        def query(statement: str, parameters: Sequence[Any]) -> Any:
            cursor.execute(statement, parameters)
            return cursor.fetchall()

        if query(protected_among([name]), []):
            return True
        return bool(query(HAS_SCHEMA, [])[0][0] and describe_tables(query, [name])[0]["is_excluded"])
