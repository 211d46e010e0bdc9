"""Every change that the guard makes to SQLAlchemy, through which it also reaches asyncpg.

An async session or connection delegates to a synchronous one, so these patches serve both.
"""

import functools
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Any

from sqlalchemy import Connection, Engine, event
from sqlalchemy.engine import ExceptionContext
from sqlalchemy.orm import Session

from ..._common.log import guard_log as log
from .._common.overrides import require_names
from .commit_check import CHECK_COMMIT
from .confinement import Confinement
from .database import ErrorListener, run_blocking
from .psycopg_patches import is_idle, text_of
from .second_connections import current_watch

# By asyncpg's connection, which has no `__dict__`.
_ERROR_LISTENERS: dict[object, ErrorListener] = {}


def require_patchable(db: Session | Connection) -> None:
    require_names("SQLAlchemy", db, "__dict__", "dispatch", "get_nested_transaction")
    if isinstance(db, Session):
        require_names("SQLAlchemy", db.dispatch, "after_commit")
        require_names("SQLAlchemy", db.dispatch.after_commit, "for_modify")


@contextmanager
def confined(connection: Connection, driver: Any, confinement: Confinement) -> Iterator[None]:
    """Check each query before it is sent. `driver` is the connection of psycopg or asyncpg."""

    def check(_connection: object, _cursor: object, query: str, *_: object) -> None:
        idle = is_idle(driver) if hasattr(driver, "pgconn") else not driver.is_in_transaction()
        run_blocking(confinement.prepare(text_of(query, driver), idle, connection.exec_driver_sql))
        if confinement.closed_cursors:
            event.listen(connection, "commit", _reject_commit)

    event.listen(connection, "before_cursor_execute", check)
    try:
        yield
    finally:
        event.remove(connection, "before_cursor_execute", check)
        if confinement.closed_cursors and event.contains(connection, "commit", _reject_commit):
            event.remove(connection, "commit", _reject_commit)


def _reject_commit(connection: Connection) -> None:
    """Make the server fail the commit. An exception here would leave its transaction open."""
    log.debug("the handler commits after CLOSE ALL, so its commit must fail")
    declaration = "DECLARE ringfence_unfinished CURSOR WITH HOLD FOR SELECT ringfence.reject_commit()"
    connection.connection.cursor().execute(declaration)


@contextmanager
def observing_asyncpg_errors(connection: object, listener: ErrorListener) -> Iterator[None]:
    _listen_to_errors()
    outer = _ERROR_LISTENERS.get(connection)
    _ERROR_LISTENERS[connection] = listener
    try:
        yield
    finally:
        if outer:
            _ERROR_LISTENERS[connection] = outer
        else:
            del _ERROR_LISTENERS[connection]


@functools.cache
def _listen_to_errors() -> None:
    def report(context: ExceptionContext) -> None:
        connection = context.connection
        if context.dialect.driver != "asyncpg" or not connection:
            return
        if connection.closed or connection.invalidated:
            return

        # The dialect wraps asyncpg's error.
        error = context.original_exception.__cause__
        listener = _ERROR_LISTENERS.get(connection.connection.driver_connection)
        if listener and isinstance(error, Exception):
            listener(error)

    event.listen(Engine, "handle_error", report)


@functools.cache
def watch_connections() -> None:
    """Listen to the engines whose cursors are not psycopg's. This affects only an agent's handler."""

    def check(connection: Connection, _cursor: object, statement: str, *_: object) -> None:
        if connection.dialect.name != "postgresql" or connection.dialect.driver == "psycopg":
            return
        watch = current_watch()
        if watch and (query := watch.query_for(connection.connection.driver_connection, statement)):
            with closing(connection.connection.cursor()) as own:
                own.execute(query)
                watch.reject_if_found(own.fetchone())

    log.debug("listening to SQLAlchemy's engines to find writes through second connections")
    event.listen(Engine, "before_cursor_execute", check)


class Savepoints:
    """Stands in for the transaction methods of a session or connection, and for the result of `begin()`."""

    def __init__(self, db: Session | Connection, confinement: Confinement) -> None:
        self._db = db
        self._confinement = confinement
        self._plain_begin: Callable[..., object] = db.begin
        self._outer = db.get_nested_transaction()
        self._set()

    def methods(self) -> dict[str, object]:
        return {"begin": self.begin, "commit": self.commit, "rollback": self.rollback, "close": self.close}

    def begin(self, nested: bool = False) -> object:
        return self._plain_begin(nested=True) if nested else self

    def commit(self) -> None:
        log.debug("the handler's commit sets a savepoint")
        self._confinement.raise_failure()
        self.end(keep=True)

        # A failed commit leaves the connection usable, so that the handler can release its locks.
        connection = self._db.connection() if isinstance(self._db, Session) else self._db
        with connection.begin_nested():
            connection.exec_driver_sql(CHECK_COMMIT)

        if isinstance(self._db, Session) and self._db.expire_on_commit:
            self._db.expire_all()
        self._set()

    def rollback(self) -> None:
        log.debug("the handler's rollback returns to its savepoint")
        self.end(keep=False)
        if isinstance(self._db, Session):
            self._db.expire_all()
        self._set()

    def close(self) -> None:
        if isinstance(self._db, Session):
            self._db.expunge_all()
        self.rollback()

    def __enter__(self) -> "Savepoints":
        return self

    def __exit__(self, error: object, *_: object) -> None:
        if error:
            return self.rollback()
        try:
            self.commit()
        except Exception:
            self.rollback()
            raise

    def end(self, keep: bool) -> None:
        """End the savepoint, and those that the handler has left open within it."""
        while (savepoint := self._db.get_nested_transaction()) and savepoint is not self._outer:
            if keep:
                savepoint.commit()
            else:
                savepoint.rollback()

    def _set(self) -> None:
        self._db.begin_nested()
        if isinstance(self._db, Session):
            self._db.connection()  # A session sends SAVEPOINT only when it needs the connection.


class _HeldListeners:
    def __init__(self, listeners: Callable[[Session], None], is_due: Callable[[], bool]) -> None:
        self._listeners = listeners
        self._is_due = is_due

    def __call__(self, session: Session) -> None:
        if self._is_due() and not session.in_nested_transaction():
            self._listeners(session)
        else:
            log.debug("skipping the `after_commit` listeners, because no write has become durable")

    def __getattr__(self, name: str) -> object:
        return getattr(self._listeners, name)


@contextmanager
def holding_hooks(session: Session, is_due: Callable[[], bool]) -> Iterator[None]:
    """SQLAlchemy would also call `after_commit` for each savepoint, and for the guard's own records."""
    dispatch: Any = session.dispatch
    plain = dispatch.after_commit
    # The startup check runs within this block, so it would come too late.
    if not hasattr(plain, "for_modify"):
        require_patchable(session)

    # The handler may add a listener, which must go into this session's own collection.
    listeners = plain if isinstance(plain, _HeldListeners) else plain.for_modify(dispatch)
    dispatch.after_commit = _HeldListeners(listeners, is_due)
    try:
        yield
    finally:
        dispatch.after_commit = listeners
