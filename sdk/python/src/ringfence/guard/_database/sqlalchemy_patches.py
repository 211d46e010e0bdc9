"""The changes that the guard makes to SQLAlchemy's transactions, through which it also reaches asyncpg.

An async session or connection delegates to a synchronous one, so these patches serve both.
"""

import functools
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from typing import Any

from sqlalchemy import Connection, Engine, TextClause, event, text
from sqlalchemy.engine import ExceptionContext
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from ..._common.log import guard_log as log
from .._common.overrides import overridden, require_names
from . import pipeline
from .commits import Commits
from .confinement import Confinement, written_tables
from .coroutines import run_blocking
from .database import ErrorListener, is_idle
from .psycopg_patches import text_of
from .savepoints import Savepoints
from .sqlalchemy_hooks import has_changes, hooks_of, in_phase, require_patchable_hooks
from .statements import HANDLER_SAVEPOINT, Statement, encoded, send_each
from .tags import untagged

# A flush can make a listener add further changes. SQLAlchemy's commit has the same limit.
_MAX_FLUSHES = 100
_CONNECTION_NAMES = ("_handle_dbapi_exception", "_release_savepoint_impl", "_savepoint_impl")
# By asyncpg's connection, which has no `__dict__`.
_ERROR_LISTENERS: dict[object, ErrorListener] = {}


def require_patchable(db: Session | Connection) -> None:
    require_names("SQLAlchemy", db, "__dict__", "dispatch", "get_nested_transaction")
    require_names("SQLAlchemy", Connection, *_CONNECTION_NAMES)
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
        run_blocking(confinement.prepare(text_of(query, driver), is_idle(driver), connection.exec_driver_sql))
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
    connection.connection.cursor().execute("SELECT ringfence.hold_commit('the handler''s resource')")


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


class Sender:
    """Sends the guard's own statements. On an async connection, it must run in SQLAlchemy's greenlet."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    @property
    def is_pipelined(self) -> bool:
        return pipeline.is_available(self._connection.connection.driver_connection)

    async def send(self, *statements: Statement) -> None:
        connection = self._connection
        if not self.is_pipelined:
            return await send_each(statements, self._result)

        pooled: Any = connection.connection
        try:
            if connection.dialect.is_async:
                pooled.dbapi_connection.run_async(lambda driver: pipeline.send(driver, statements))
            else:
                await pipeline.send(pooled.driver_connection, statements)
        except BaseException as error:
            # This raises SQLAlchemy's own error, and keeps a lost connection out of the pool.
            query = next((each.query for each in statements if not each.is_done), None)
            connection._handle_dbapi_exception(error, query, None, None, None)

    async def _result(self, statement: Statement) -> Any:
        if statement.query.startswith("SELECT"):
            return row_of(self._connection, statement.query, encoded(statement.parameters))
        if not statement.query.startswith("COMMIT"):
            self._connection.exec_driver_sql(statement.query)
            return None

        # The confinement would take this for the handler's. With a tag, asyncpg would prepare it again.
        with untagged(), closing(self._connection.connection.cursor()) as cursor:
            cursor.execute(statement.query)
        return None


@contextmanager
def _noting_use(driver: Any) -> Iterator[list[object]]:
    """Yield a list that stays empty only if the block has certainly sent nothing."""
    if not hasattr(driver, "pgconn"):
        yield [None]
        return

    uses: list[object] = []
    plain = driver.wait

    def wait(*args: object, **options: object) -> object:
        uses.append(None)
        return plain(*args, **options)

    with overridden(driver, wait=wait):
        yield uses


def _open_savepoints(connection: Connection) -> list[str]:
    names: list[str] = []
    nested: Any = connection.get_nested_transaction()
    while nested:
        require_names("SQLAlchemy", nested, "_savepoint", "_previous_nested")
        names.insert(0, nested._savepoint)
        nested = nested._previous_nested
    return names


class SessionMethods:
    """Stands in for the transaction methods of a session or connection, and for the result of `begin()`.

    The guard sends the handler's savepoint with its other statements, and only tells SQLAlchemy about it.
    """

    def __init__(self, db: Session | Connection, commits: Commits) -> None:
        self._db = db
        self._commits = commits
        self._confinement = commits.confinement
        self._plain_begin: Callable[..., object] = db.begin
        self._outer = db.get_nested_transaction()
        self._connection = db.connection() if isinstance(db, Session) else db
        self._sql = Sender(self._connection)
        self._savepoints = Savepoints(self._sql, commits, lambda: not self._connection.invalidated)
        self._outer_names = _open_savepoints(self._connection)
        self._has_committed = False
        if commits.has_own_blocks:
            self._adopt()

    def attributes(self) -> dict[str, object]:
        return {"begin": self.begin, "commit": self.commit, "rollback": self.rollback, "close": self.close}

    def begin(self, nested: bool = False) -> object:
        return self._plain_begin(nested=True) if nested else self

    def commit(self) -> None:
        self._confinement.raise_failure()
        self._prepare()
        with self._outside_blocks():
            is_real = self._commit()
            if not is_real:
                self._check()

            try:
                if is_real:
                    self._announce()
            finally:
                if isinstance(self._db, Session) and self._db.expire_on_commit:
                    self._db.expire_all()
                self._adopt()
                self._has_committed, self._confinement.needs_commit = True, False

    def _commit(self) -> bool:
        for _ in range(_MAX_FLUSHES):
            if not (isinstance(self._db, Session) and has_changes(self._db)):
                break
            self._db.flush()

        if isinstance(self._db, Session):
            self._db.connection()  # This raises an error if a flush has failed, and no rollback has followed.
        try:
            is_real = run_blocking(self._commits.commit(self._sql, self._outer_names, self._sql.is_pipelined))
        except Exception as error:
            if self._confinement.ended:
                with suppress(Exception):  # The savepoints have ended with the transaction.
                    self._forget()
            elif isinstance(error, DBAPIError) and not self._confinement.failure:
                self.rollback()  # A deferred constraint has failed the commit.
            raise
        if is_real:
            self._forget()
        return is_real

    def _check(self) -> None:
        is_set = HANDLER_SAVEPOINT in _open_savepoints(self._connection)[len(self._outer_names) :]
        self._forget()
        run_blocking(self._savepoints.advance(is_set))

    def _announce(self) -> None:
        """Call the listeners of the commit, and those that give each transaction its local settings."""
        hooks, connection = hooks_of(self._db), self._connection
        with _noting_use(connection.connection.driver_connection) as uses:
            try:
                if hooks:
                    with untagged():
                        hooks.announce()
            finally:
                dispatch: Any = connection.dispatch
                dispatch.begin(connection)
                if isinstance(self._db, Session):
                    dispatch = self._db.dispatch
                    dispatch.after_begin(self._db, self._db.get_transaction(), connection)
                if uses:  # The handler's rollback must not undo those settings.
                    run_blocking(self._savepoints.set())

    def rollback(self) -> None:
        if not (self._commits.has_own_blocks or self._has_committed):
            self._confinement.ended = True
            return

        log.debug("the handler's rollback returns to its savepoint")
        with self._outside_blocks():
            self.end(keep=False)
            if isinstance(self._db, Session):
                self._db.expire_all()
            run_blocking(self._savepoints.set())
            self._adopt()
        self._confinement.needs_commit = not self._has_committed
        self._confinement.has_likely_change = False

    def finish(self) -> None:
        """Keep what the handler has left uncommitted, as a dependency's commit would for a person."""
        self._confinement.require_open(is_idle=False)
        db = self._db
        if isinstance(db, Session) and (self._confinement.needs_commit or has_changes(db)):
            self._prepare()
        self._forget()  # The guard's commit, or the release of its own savepoint, ends them.

    def close(self) -> None:
        if isinstance(self._db, Session):
            self._db.expunge_all()
        self.rollback()

    def __enter__(self) -> "SessionMethods":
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
            while (nested := self._db.get_nested_transaction()) and nested is not self._outer:
                if keep:
                    nested.commit()
                else:
                    nested.rollback()

    def _forget(self) -> None:
        """End the savepoints for SQLAlchemy, without a statement."""
        with overridden(self._connection, _release_savepoint_impl=lambda name: None):
            self.end(keep=True)

    def _prepare(self) -> None:
        if hooks := hooks_of(self._db):
            hooks.prepare()

    def _outside_blocks(self) -> AbstractContextManager[None]:
        """SQLAlchemy allows no statement in a `with begin_nested()` block whose savepoint has ended."""
        return overridden(self._db, _trans_context_manager=None)

    def _adopt(self) -> None:
        """Tell SQLAlchemy about the savepoint that the guard has just sent."""
        with overridden(self._connection, _savepoint_impl=lambda name=None: HANDLER_SAVEPOINT):
            self._db.begin_nested()
            if isinstance(self._db, Session):
                self._db.connection()  # A session sets a savepoint only when it needs the connection.
