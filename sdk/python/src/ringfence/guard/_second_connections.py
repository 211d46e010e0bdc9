"""Stops a protected handler's writes through other connections, which the database would take for a person's.

The check precedes the statement, which could otherwise commit at once or wait for the guard's own locks.
"""

import functools
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, closing, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

import psycopg
from psycopg.rows import tuple_row

from ..errors import ConfigurationError
from ._confinement import written_tables
from ._psycopg import text_of
from ._setup import IDENTITY, DatabaseCheck

REMEDY = "write through the connection or session that the guard uses, or after the commit"

# The second connection resolves the names with its own search path, and needs no privileges on our schema.
_FIND_PROTECTED = f"""
    SELECT tgrelid::regclass::text, {IDENTITY} FROM pg_catalog.pg_trigger
    WHERE tgname = 'ringfence_record' AND tgrelid IN ({{}}) LIMIT 1"""
# Hexadecimal text needs no quoting, and the drivers have different placeholders.
_TABLE = "to_regclass(convert_from(decode('{}', 'hex'), 'UTF8'))"


@dataclass
class Watch:
    """One run of a protected handler. `connection` is the driver's connection that the guard uses."""

    connection: object
    database: DatabaseCheck
    has_own_write: bool = False
    has_ended: bool = False
    error: ConfigurationError | None = None


_WATCH: ContextVar[Watch | None] = ContextVar("ringfence_watch", default=None)


@contextmanager
def watching(watch: Watch | None) -> Iterator[None]:
    """Check the statements of this context, or with `None`, exempt them from an enclosing watch."""
    if watch:
        _wrap_psycopg()
        if "sqlalchemy" in sys.modules:
            _listen_to_sqlalchemy()

    token = _WATCH.set(watch)
    try:
        yield
    finally:
        _WATCH.reset(token)
        if watch:
            # A task that outlives the handler keeps a copy of its context.
            watch.has_ended = True
            if watch.error:  # The handler may have caught it.
                raise watch.error


def _probe_for(connection: object, query: object) -> str | None:
    """Return a query for the protected tables that `query` writes to, or `None` if it needs no check."""
    watch = _WATCH.get()
    if not watch or watch.has_ended:
        return None
    if connection is watch.connection:
        watch.has_own_write = watch.has_own_write or bool(written_tables(text_of(query, connection)))
        return None

    tables = [_TABLE.format(name.encode().hex()) for name in written_tables(text_of(query, connection))]
    return _FIND_PROTECTED.format(", ".join(tables)) if tables else None


def _reject_if_found(row: Any) -> None:
    if not row or not (watch := _WATCH.get()):
        return
    table, identity = row
    if watch.database.is_own(identity):
        watch.error = ConfigurationError(
            f"the handler tried to write to the protected table {table} through a second connection, "
            f"which the guard cannot check or roll back; {REMEDY}"
        )
        raise watch.error


def _query_in(args: tuple[Any, ...], options: dict[str, Any]) -> object:
    return args[0] if args else options.get("query", options.get("statement"))


def _checked(method: Callable[..., Any]) -> Callable[..., Any]:
    def call(cursor: Any, *args: Any, **options: Any) -> Any:
        if probe := _probe_for(cursor.connection, _query_in(args, options)):
            with psycopg.Cursor(cursor.connection, row_factory=tuple_row) as own:
                _reject_if_found(own.execute(probe, prepare=False).fetchone())
        return method(cursor, *args, **options)

    return call


async def _check_async(connection: Any, query: object) -> None:
    if probe := _probe_for(connection, query):
        async with psycopg.AsyncCursor(connection, row_factory=tuple_row) as own:
            await own.execute(probe, prepare=False)
            _reject_if_found(await own.fetchone())


def _checked_async(method: Callable[..., Any]) -> Callable[..., Any]:
    async def call(cursor: Any, *args: Any, **options: Any) -> Any:
        await _check_async(cursor.connection, _query_in(args, options))
        return await method(cursor, *args, **options)

    return call


def _checked_async_copy(method: Callable[..., Any]) -> Callable[..., Any]:
    @asynccontextmanager
    async def call(cursor: Any, *args: Any, **options: Any) -> AsyncIterator[Any]:
        await _check_async(cursor.connection, _query_in(args, options))
        async with method(cursor, *args, **options) as copy:
            yield copy

    return call


@functools.cache
def _wrap_psycopg() -> None:
    """Cover Django and SQLAlchemy too, whose cursors are psycopg's."""
    for kind, names, wrap in (
        (psycopg.Cursor, ("execute", "executemany", "copy"), _checked),
        (psycopg.AsyncCursor, ("execute", "executemany"), _checked_async),
        (psycopg.AsyncCursor, ("copy",), _checked_async_copy),
    ):
        for name in names:
            method = getattr(kind, name)
            setattr(kind, name, functools.wraps(method)(wrap(method)))


@functools.cache
def _listen_to_sqlalchemy() -> None:
    from sqlalchemy import Engine, event

    def check(connection: Any, _cursor: object, query: str, *_: object) -> None:
        if connection.dialect.name != "postgresql" or connection.dialect.driver == "psycopg":
            return
        if probe := _probe_for(connection.connection.driver_connection, query):
            with closing(connection.connection.cursor()) as own:
                own.execute(probe)
                _reject_if_found(own.fetchone())

    event.listen(Engine, "before_cursor_execute", check)
