"""Makes the drivers put the comment of `marks` before the statements of an agent's request.

Each driver finds a prepared statement by its text, so a marked one is never reused for a person.
"""

import functools
import sys
from collections.abc import Callable
from typing import Any

import psycopg
from psycopg import sql

from ..._common.log import guard_log as log
from .._common.overrides import require_names
from .marks import COMMENT, is_marked, note_error, note_statement

Method = Callable[..., Any]


def patch_drivers() -> None:
    """Patch each driver that has been imported. That changes nothing outside an agent's request."""
    _patch_psycopg()
    if "asyncpg" in sys.modules:
        _patch_asyncpg()
    if "sqlalchemy" in sys.modules:
        _patch_sqlalchemy()


def _with_comment(query: Any, context: Any = None) -> object:
    if isinstance(query, str | bytes):
        note_statement(query)
        return COMMENT + query if isinstance(query, str) else COMMENT.encode() + query
    if isinstance(query, sql.Composable):
        note_statement(query.as_string(context))
        return sql.Composed([sql.SQL(COMMENT), query])
    if hasattr(query, "strings"):  # A template string.
        note_statement("?".join(query.strings))
        return type(query)(COMMENT) + query
    return query


def _marking(method: Method) -> Method:
    """Wrap a method whose first parameter is the statement. Its result can be a coroutine or a generator."""

    @functools.wraps(method)
    def call(owner: object, /, *args: object, **options: object) -> object:
        if is_marked():
            if args:
                args = (_with_comment(args[0], owner), *args[1:])
            for name in options.keys() & {"query", "statement", "command"}:
                options[name] = _with_comment(options[name], owner)
        return method(owner, *args, **options)

    return call


def _wrap(library: str, kind: type, names: tuple[str, ...], wrap: Callable[[Method], Method]) -> None:
    require_names(library, kind, *names)
    for name in names:
        setattr(kind, name, wrap(getattr(kind, name)))


@functools.cache
def _patch_psycopg() -> None:
    log.debug("wrapping psycopg's cursors to mark the statements of agents")
    for kind in (psycopg.Cursor, psycopg.AsyncCursor):
        _wrap("psycopg", kind, ("execute", "executemany", "copy", "stream"), _marking)
    for named in (psycopg.ServerCursor, psycopg.AsyncServerCursor):
        _wrap("psycopg", named, ("execute",), _marking)

    # Every cursor, copy and pipeline receives its results through `wait`.
    _wrap("psycopg", psycopg.Connection, ("wait",), _noting_errors)
    _wrap("psycopg", psycopg.AsyncConnection, ("wait",), _noting_async_errors)


@functools.cache
def _patch_asyncpg() -> None:
    """`prepare` is left out, because its caller may keep the result for a person's request."""
    log.debug("wrapping asyncpg's connections to mark the statements of agents")
    kind = sys.modules["asyncpg"].Connection
    names = ("execute", "executemany", "fetch", "fetchmany", "fetchrow", "fetchval")
    present = tuple(name for name in names if hasattr(kind, name))
    _wrap("asyncpg", kind, present, lambda method: _noting_async_errors(_marking(method)))


@functools.cache
def _patch_sqlalchemy() -> None:
    from sqlalchemy import Engine, event

    from .translated_tables import check_translated

    def needs_listener(dialect: Any) -> bool:
        return bool(dialect.name == "postgresql" and dialect.driver != "psycopg")

    def mark(connection: Any, _cursor: object, statement: str, parameters: object, *_: object) -> object:
        is_due = is_marked() and needs_listener(connection.dialect)
        return _with_comment(statement) if is_due else statement, parameters

    def report(context: Any) -> None:
        connection, error = context.connection, context.original_exception
        if (
            needs_listener(context.dialect)
            and connection
            and not (connection.closed or connection.invalidated)
        ):
            # The dialect of asyncpg wraps the driver's error.
            note_error(connection.connection.driver_connection, error.__cause__ or error)

    log.debug("listening to SQLAlchemy's engines to mark the statements of agents")
    event.listen(Engine, "before_cursor_execute", check_translated)
    event.listen(Engine, "before_cursor_execute", mark, retval=True)
    event.listen(Engine, "handle_error", report)


def _noting_errors(method: Method) -> Method:
    @functools.wraps(method)
    def call(connection: object, /, *args: object, **options: object) -> object:
        try:
            return method(connection, *args, **options)
        except Exception as error:
            note_error(connection, error)
            raise

    return call


def _noting_async_errors(method: Method) -> Method:
    @functools.wraps(method)
    async def call(connection: object, /, *args: object, **options: object) -> object:
        try:
            return await method(connection, *args, **options)
        except Exception as error:
            note_error(connection, error)
            raise

    return call
