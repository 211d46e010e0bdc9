"""The changes that the guard makes to SQLAlchemy's transactions, through which it also reaches asyncpg.

An async session or connection delegates to a synchronous one, so these patches serve both.
"""

import functools
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from typing import Any

from sqlalchemy import Connection, Engine, TextClause, event, text
from sqlalchemy.engine import ExceptionContext
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from ..._common.log import guard_log as log
from .._common.overrides import overridden, require_names
from .commit_check import CHECK_COMMIT
from .commits import Commits
from .confinement import Confinement, written_tables
from .database import ErrorListener, encoded, run_blocking
from .marks import unmarked
from .psycopg_patches import is_idle, text_of
from .sqlalchemy_hooks import has_changes, hooks_of, in_phase, require_patchable_hooks

# A flush can make a listener add further changes. SQLAlchemy's commit has the same limit.
_MAX_FLUSHES = 100
# By asyncpg's connection, which has no `__dict__`.
_ERROR_LISTENERS: dict[object, ErrorListener] = {}


def require_patchable(db: Session | Connection) -> None:
    require_names("SQLAlchemy", db, "__dict__", "dispatch", "get_nested_transaction")
    if isinstance(db, Session):
        require_patchable_hooks(db)


def roll_back(db: Session | Connection) -> None:
    """Roll back, but keep the unchanged objects loaded, as when a person's failed request closes its session.

    Middleware may still read the user's name, and an async session cannot load an expired attribute.
    """
    written = getattr(db.get_transaction(), "_dirty", None)
    if not isinstance(db, Session) or written is None or db.in_nested_transaction():
        return db.rollback()

    objects: Any = db.identity_map
    added = getattr(db.get_transaction(), "_new", ())
    states = (each for each in objects.all_states() if each not in written and each not in added)
    kept = [(each, each.obj()) for each in states if not each.modified and each.obj() not in db.deleted]
    for state, _ in kept:
        objects.safe_discard(state)
    try:
        db.rollback()
    finally:
        for state, _ in kept:
            objects.add(state)


@contextmanager
def confined(connection: Connection, driver: Any, confinement: Confinement) -> Iterator[None]:
    """Check each query before it is sent. `driver` is the connection of psycopg or asyncpg."""

    def check(_connection: object, _cursor: object, query: str, *_: object) -> None:
        idle = is_idle(driver) if hasattr(driver, "pgconn") else not driver.is_in_transaction()
        run_blocking(confinement.prepare(text_of(query, driver), idle, connection.exec_driver_sql))
        confinement.needs_commit = confinement.needs_commit or bool(written_tables(query))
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


def row_of(connection: Connection, query: str, parameters: Sequence[object]) -> Any:
    named = {f"p{number}": value for number, value in enumerate(parameters)}
    return connection.execute(_statement(query, len(named)), named).one()


@functools.lru_cache(maxsize=128)
def _statement(query: str, count: int) -> TextClause:
    """SQLAlchemy would otherwise search the text for parameters, and compute its cache key, on each call."""
    return text(query % tuple(f":p{number}" for number in range(count)))


class _Unchecked:
    """Sends the guard's own statements. On an async connection, it must run in SQLAlchemy's greenlet."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    async def run(self, statement: str) -> None:
        # With a mark, asyncpg would prepare the statement again.
        with unmarked(), closing(self._connection.connection.cursor()) as cursor:
            cursor.execute(statement)

    async def value(self, query: str, *parameters: object) -> Any:
        return row_of(self._connection, query, encoded(parameters))[0]


def _open_savepoints(connection: Connection) -> list[str]:
    names: list[str] = []
    savepoint: Any = connection.get_nested_transaction()
    while savepoint:
        require_names("SQLAlchemy", savepoint, "_savepoint", "_previous_nested")
        names.insert(0, savepoint._savepoint)
        savepoint = savepoint._previous_nested
    return names


class Savepoints:
    """Stands in for the transaction methods of a session or connection, and for the result of `begin()`."""

    def __init__(self, db: Session | Connection, commits: Commits) -> None:
        self._db = db
        self._commits = commits
        self._confinement = commits.confinement
        self._plain_begin: Callable[..., object] = db.begin
        self._outer = db.get_nested_transaction()
        self._outer_names = _open_savepoints(self._connection())
        self._has_committed = False
        if commits.has_own_blocks:
            self._set()

    def methods(self) -> dict[str, object]:
        return {"begin": self.begin, "commit": self.commit, "rollback": self.rollback, "close": self.close}

    def begin(self, nested: bool = False) -> object:
        return self._plain_begin(nested=True) if nested else self

    def commit(self) -> None:
        self._confinement.raise_failure()
        self._prepare()
        with self._outside_blocks():
            connection, is_real = self._connection(), self._prepare_commit()
            self.end(keep=True)
            if not is_real:
                # A failed commit leaves the connection usable, so that the handler can release its locks.
                with connection.begin_nested():
                    connection.exec_driver_sql(CHECK_COMMIT)
            else:
                run_blocking(self._commits.commit(_Unchecked(connection), self._outer_names))

            try:
                if is_real:
                    self._announce(connection)
            finally:
                if isinstance(self._db, Session) and self._db.expire_on_commit:
                    self._db.expire_all()
                self._set()
                self._has_committed, self._confinement.needs_commit = True, False

    def _prepare_commit(self) -> bool:
        for _ in range(_MAX_FLUSHES):
            if not (isinstance(self._db, Session) and has_changes(self._db)):
                break
            self._db.flush()

        try:
            return run_blocking(self._commits.prepare(_Unchecked(self._connection())))
        except DBAPIError:
            if not self._confinement.failure:
                self.rollback()  # A deferred constraint has failed the commit.
            raise

    def _announce(self, connection: Connection) -> None:
        """Call the listeners of the commit, and those that give each transaction its local settings."""
        hooks = hooks_of(self._db)
        try:
            if hooks:
                with unmarked():
                    hooks.announce()
        finally:
            dispatch: Any = connection.dispatch
            dispatch.begin(connection)
            if isinstance(self._db, Session):
                dispatch = self._db.dispatch
                dispatch.after_begin(self._db, self._db.get_transaction(), connection)

    def _connection(self) -> Connection:
        return self._db.connection() if isinstance(self._db, Session) else self._db

    def rollback(self) -> None:
        if not (self._commits.has_own_blocks or self._has_committed):
            self._confinement.ended = True
            return

        log.debug("the handler's rollback returns to its savepoint")
        with self._outside_blocks():
            self.end(keep=False)
            if isinstance(self._db, Session):
                self._db.expire_all()
            self._set()
        self._confinement.needs_commit = not self._has_committed

    def finish(self) -> None:
        """Keep what the handler has left uncommitted, as a dependency's commit would for a person."""
        self._confinement.require_open(is_idle=False)
        db = self._db
        if isinstance(db, Session) and (self._confinement.needs_commit or has_changes(db)):
            self._prepare()
        self.end(keep=True)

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
        with in_phase(self._db, "guard"):
            while (savepoint := self._db.get_nested_transaction()) and savepoint is not self._outer:
                if keep:
                    savepoint.commit()
                else:
                    savepoint.rollback()

    def _prepare(self) -> None:
        if hooks := hooks_of(self._db):
            hooks.prepare()

    def _outside_blocks(self) -> AbstractContextManager[None]:
        """SQLAlchemy allows no statement in a `with begin_nested()` block whose savepoint has ended."""
        return overridden(self._db, _trans_context_manager=None)

    def _set(self) -> None:
        self._db.begin_nested()
        if isinstance(self._db, Session):
            self._db.connection()  # A session sends SAVEPOINT only when it needs the connection.
