"""Fails a protected write that has lost a conflict over locks, even if its handler catches the error.

The guard's short lock timeout causes errors that the handler was not written for. The handler's own response
would hide that a retry can succeed, or report a success that the guard would store for the key.
"""

import functools
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any

import psycopg

from ._overrides import overridden

Listener = Callable[[Exception], None]

_LOCK_NOT_AVAILABLE = "55P03"
# Deadlock and serialization failure.
_CONFLICT_STATES = ("40P01", "40001")
# `NOWAIT` has the same SQLSTATE, and messages are translated. These functions of the server report a lock
# timeout, and the `RAISE` in `ringfence.yield_to_people`.
_YIELDING_ROUTINES = ("ProcessInterrupts", "exec_stmt_raise")

_ASYNCPG_LISTENERS: dict[object, Listener] = {}


@contextmanager
def raising_lock_conflicts(connection: object) -> Iterator[None]:
    """Replace the block's result or error with the first conflict on the driver's `connection`, if any."""
    conflicts: list[Exception] = []

    def note(error: Exception) -> None:
        if _is_conflict(error):
            conflicts.append(error)

    observing = _observing_psycopg if hasattr(connection, "pgconn") else _observing_asyncpg
    try:
        with observing(connection, note):
            yield
    except Exception:
        if not conflicts:
            raise
    if conflicts:
        raise conflicts[0]


def _is_conflict(error: Any) -> bool:
    state = getattr(error, "sqlstate", None)
    if state != _LOCK_NOT_AVAILABLE:
        return state in _CONFLICT_STATES
    routine = error.diag.source_function if isinstance(error, psycopg.Error) else error.server_source_function
    return routine in _YIELDING_ROUTINES


def _observing_psycopg(connection: Any, listener: Listener) -> AbstractContextManager[None]:
    """Wrap `wait`, through which every cursor, copy and pipeline receives its results, also under an ORM."""
    plain = connection.wait

    def wait(*args: Any, **options: Any) -> Any:
        try:
            return plain(*args, **options)
        except psycopg.Error as error:
            listener(error)
            raise

    async def wait_async(*args: Any, **options: Any) -> Any:
        try:
            return await plain(*args, **options)
        except psycopg.Error as error:
            listener(error)
            raise

    is_async = isinstance(connection, psycopg.AsyncConnection)
    return overridden(connection, wait=wait_async if is_async else wait)


@contextmanager
def _observing_asyncpg(connection: object, listener: Listener) -> Iterator[None]:
    _listen_to_sqlalchemy()
    outer = _ASYNCPG_LISTENERS.get(connection)
    _ASYNCPG_LISTENERS[connection] = listener
    try:
        yield
    finally:
        if outer:
            _ASYNCPG_LISTENERS[connection] = outer
        else:
            del _ASYNCPG_LISTENERS[connection]


@functools.cache
def _listen_to_sqlalchemy() -> None:
    from sqlalchemy import Engine, event

    def report(context: Any) -> None:
        connection = context.connection
        if context.dialect.driver != "asyncpg" or not connection:
            return
        if connection.closed or connection.invalidated:
            return

        # The dialect wraps asyncpg's error.
        error = context.original_exception.__cause__
        if error and (listener := _ASYNCPG_LISTENERS.get(connection.connection.driver_connection)):
            listener(error)

    event.listen(Engine, "handle_error", report)
