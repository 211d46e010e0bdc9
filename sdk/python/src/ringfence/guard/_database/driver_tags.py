"""Makes the drivers put the comment of `tags` before the statements of an agent's request.

Each driver finds a prepared statement by its text, so a tagged one is never reused for a person.
"""

import functools
import sys
from collections.abc import Callable
from typing import Any

import psycopg
from psycopg import sql

from ..._common.log import guard_log as log
from .._common.overrides import require_names
from .tags import COMMENT, is_tagged, note_error, note_statement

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


def _tagging(method: Method) -> Method:
    """Wrap a method whose first parameter is the statement. Its result can be a coroutine or a generator."""

    @functools.wraps(method)
    def call(owner: object, /, *args: object, **options: object) -> object:
        if is_tagged():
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
    log.debug("wrapping psycopg's cursors to tag the statements of agents")
    for kind in (psycopg.Cursor, psycopg.AsyncCursor):
        _wrap("psycopg", kind, ("execute", "executemany", "copy", "stream"), _tagging)
    for named in (psycopg.ServerCursor, psycopg.AsyncServerCursor):
        _wrap("psycopg", named, ("execute",), _tagging)
    # A cursor on the server runs its query only at FETCH, MOVE or COMMIT.
    _wrap("psycopg", psycopg.BaseConnection, ("_exec_command",), _tagging)

    # Every cursor, copy and pipeline receives its results through `wait`.
    _wrap("psycopg", psycopg.Connection, ("wait",), _noting_errors)
    _wrap("psycopg", psycopg.AsyncConnection, ("wait",), _noting_async_errors)


@functools.cache
def _patch_asyncpg() -> None:
    log.debug("wrapping asyncpg's connections to tag the statements of agents")
    asyncpg: Any = sys.modules["asyncpg"]
    connection, prepared = asyncpg.Connection, asyncpg.prepared_stmt.PreparedStatement
    require_names("asyncpg", connection, "_protocol")
    require_names("asyncpg", prepared, "_connection", "_state", "_last_status")

    def wrap(kind: type, names: tuple[str, ...], tag: Callable[[Method], Method]) -> None:
        _wrap("asyncpg", kind, names, lambda method: _noting_async_errors(tag(method)))

    runs: tuple[str, ...] = ("executemany", "fetch", "fetchrow", "fetchval")
    runs += ("fetchmany",) if hasattr(connection, "fetchmany") else ()
    wrap(connection, ("execute", *runs), _tagging)
    wrap(prepared, runs, _preparing_again)

    copies = ("copy_from_query", "copy_from_table", "copy_records_to_table", "copy_to_table")
    wrap(connection, copies, _tagging_in_protocol)
    wrap(asyncpg.cursor.Cursor, ("forward",), _tagging_in_protocol)

    _wrap("asyncpg", connection, ("cursor",), _tagging)
    _wrap("asyncpg", prepared, ("cursor",), _opening_on_connection)
    _wrap("asyncpg", asyncpg.cursor.BaseCursor, ("_bind_exec", "_exec"), _noting_async_errors)


def _connection_of(owner: Any) -> Any:
    """Return the connection of one of asyncpg's statements or cursors, or the connection itself."""
    return getattr(owner, "_connection", owner)


def _lacks_tag(statement: Any) -> bool:
    # SQLAlchemy prepares every statement, after its listener has tagged it.
    return is_tagged() and COMMENT not in statement.get_query()


def _preparing_again(method: Method) -> Method:
    """Run a tagged copy of a prepared statement, whose owner may keep the original for a person's request."""

    @functools.wraps(method)
    async def call(statement: Any, /, *args: object, **options: object) -> object:
        if not _lacks_tag(statement):
            return await method(statement, *args, **options)

        query, record_class = _with_comment(statement.get_query()), statement._state.record_class
        copy = await statement._connection.prepare(query, record_class=record_class)
        result = await method(copy, *args, **options)
        statement._last_status = copy._last_status
        return result

    return call


def _opening_on_connection(method: Method) -> Method:
    @functools.wraps(method)
    def call(statement: Any, /, *args: object, **options: object) -> object:
        if not _lacks_tag(statement):
            return method(statement, *args, **options)
        options["record_class"] = statement._state.record_class
        return statement._connection.cursor(statement.get_query(), *args, **options)

    return call


class _TaggingProtocol:
    """Stands in for the protocol of an asyncpg connection, whose compiled class cannot be patched."""

    def __init__(self, protocol: object) -> None:
        self._protocol = protocol

    def __getattr__(self, name: str) -> object:
        if name in ("copy_in", "copy_out", "query"):
            return functools.partial(_tagging(getattr(type(self._protocol), name)), self._protocol)
        return getattr(self._protocol, name)


def _tagging_in_protocol(method: Method) -> Method:
    """Wrap a method of asyncpg that composes its statement itself."""

    @functools.wraps(method)
    async def call(owner: object, /, *args: object, **options: object) -> object:
        connection = _connection_of(owner)
        if not is_tagged() or (protocol := connection._protocol) is None:
            return await method(owner, *args, **options)

        connection._protocol = stand_in = _TaggingProtocol(protocol)
        try:
            return await method(owner, *args, **options)
        finally:
            if connection._protocol is stand_in:  # A terminated connection has none.
                connection._protocol = protocol

    return call


@functools.cache
def _patch_sqlalchemy() -> None:
    from sqlalchemy import Engine, event

    from .translated_tables import check_translated

    def needs_listener(dialect: Any) -> bool:
        return bool(dialect.name == "postgresql" and dialect.driver != "psycopg")

    def tag(connection: Any, _cursor: object, statement: str, parameters: object, *_: object) -> object:
        is_due = is_tagged() and needs_listener(connection.dialect)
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

    log.debug("listening to SQLAlchemy's engines to tag the statements of agents")
    event.listen(Engine, "before_cursor_execute", check_translated)
    event.listen(Engine, "before_cursor_execute", tag, retval=True)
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
    async def call(owner: object, /, *args: object, **options: object) -> object:
        try:
            return await method(owner, *args, **options)
        except Exception as error:
            note_error(_connection_of(owner), error)
            raise

    return call
