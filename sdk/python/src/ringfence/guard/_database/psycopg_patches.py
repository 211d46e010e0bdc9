"""Every change that the guard makes to psycopg, which Django and SQLAlchemy also use."""

import functools
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from typing import Any

import psycopg
from psycopg import sql
from psycopg.pq import PipelineStatus, TransactionStatus
from psycopg.rows import tuple_row

from ..._common.log import guard_log as log
from .._common.overrides import overridden, require_names
from .commit_check import CHECK_COMMIT
from .confinement import Confinement, controls_transaction, written_tables
from .database import ErrorListener, resolved, run_blocking
from .second_connections import current_watch

Connection = psycopg.Connection[Any] | psycopg.AsyncConnection[Any]
Cursor = psycopg.Cursor[Any] | psycopg.AsyncCursor[Any]
Method = Callable[..., Any]

# The attribute of a connection on which a handler is running.
_CONFINEMENT = "x_ringfence_confinement"
# The attribute of a connection whose handler expects autocommit.
_AUTOCOMMIT = "x_ringfence_autocommit"
# The attribute of a connection whose handler relies on its commits.
_BLOCKS = "x_ringfence_blocks"
_QUERY_METHODS = ("execute", "executemany", "copy", "stream")
_STATEMENT = "SAVEPOINT ringfence_statement"
_SET = "SAVEPOINT ringfence_handler"
_CHECK = "SAVEPOINT ringfence_check"


def require_patchable(connection: Connection) -> None:
    require_names("psycopg", connection, "__dict__", "_num_transactions", "cursor_factory", "wait")
    for kind in (psycopg.Cursor, psycopg.AsyncCursor):
        require_names("psycopg", kind, *_QUERY_METHODS)


def open_blocks(connection: Connection) -> int:
    """Return the number of `transaction()` blocks that the connection is in."""
    # This runs before `require_patchable`, which reports a missing name.
    return getattr(connection, "_num_transactions", 0)


def is_idle(connection: Connection) -> bool:
    return connection.pgconn.transaction_status == TransactionStatus.IDLE


def text_of(query: object, connection: Connection) -> str:
    if type(query) is str:
        return query
    if isinstance(query, sql.Composable):
        return query.as_string(connection)
    if isinstance(query, bytes):
        return query.decode(connection.info.encoding, "replace")
    # A template string has its SQL in `strings`.
    return "?".join(query.strings) if hasattr(query, "strings") else str(query)


def _query_in(cursor: Cursor, args: tuple[object, ...], options: dict[str, object]) -> str:
    return text_of(args[0] if args else options.get("query", options.get("statement")), cursor.connection)


@contextmanager
def confined(connection: Connection, confinement: Confinement) -> Iterator[None]:
    """Make the connection's new cursors check each query before they send it."""
    plain: type = connection.cursor_factory
    # In a nested write, the cursors already look up the current confinement.
    factory = plain if hasattr(connection, _CONFINEMENT) else _confined_cursor(plain)
    with overridden(connection, cursor_factory=factory, **{_CONFINEMENT: confinement}):
        yield


@functools.cache
def _confined_cursor(plain: type) -> type:
    def checked(name: str) -> Method:
        def call(cursor: Cursor, *args: object, **options: object) -> object:
            # The method may be wrapped after this class has been cached.
            send = functools.partial(getattr(plain, name), cursor, *args, **options)
            if not (confinement := getattr(cursor.connection, _CONFINEMENT, None)):
                return send()

            query = _query_in(cursor, args, options)
            if name in ("copy", "stream"):
                confinement.check(query, is_idle(cursor.connection))
                return send()
            execution = _execute(cursor.connection, confinement, query, send)
            return execution if isinstance(cursor, psycopg.AsyncCursor) else run_blocking(execution)

        return call

    return type(plain.__name__, (plain,), {name: checked(name) for name in _QUERY_METHODS})


async def _execute(connection: Connection, confinement: Confinement, query: str, send: Method) -> object:
    await confinement.prepare(query, is_idle(connection), functools.partial(_run_unchecked, connection))
    autocommit: _Autocommit | None = getattr(connection, _AUTOCOMMIT, None)
    result = await (autocommit.execute(confinement, query, send) if autocommit else resolved(send()))
    if blocks := getattr(connection, _BLOCKS, None):
        await blocks.check_statement(query)
    return result


async def _run_unchecked(connection: Connection, statement: str) -> None:
    kind: Method = psycopg.AsyncCursor if isinstance(connection, psycopg.AsyncConnection) else psycopg.Cursor
    await resolved(kind(connection).execute(statement, prepare=False))


class _Autocommit:
    """Gives a savepoint to each statement that would commit by itself, so that a failure undoes only that."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._outer_blocks = open_blocks(connection)
        self._running: set[Method] = set()

    async def execute(self, confinement: Confinement, query: str, send: Method) -> object:
        self._running.add(send)
        try:
            if len(self._running) > 1 or not self._would_commit(query):
                return await resolved(send())
            return await self._in_savepoint(confinement, send)
        finally:
            self._running.remove(send)

    def _would_commit(self, query: str) -> bool:
        pgconn = self._connection.pgconn
        return (
            open_blocks(self._connection) == self._outer_blocks
            and pgconn.pipeline_status == PipelineStatus.OFF
            # Releasing our savepoint would also release one that the statement sets.
            and not controls_transaction(query)
        )

    async def _in_savepoint(self, confinement: Confinement, send: Method) -> object:
        connection, queries = self._connection, confinement.queries
        await _run_unchecked(connection, _STATEMENT)
        try:
            result = await resolved(send())
        except Exception as error:
            # The rollback would also undo a statement of another task, so then the whole write must fail.
            if confinement.queries == queries and not connection.closed:
                log.debug("undoing only the statement that raised %s, as in autocommit", type(error).__name__)
                await _run_unchecked(connection, f"ROLLBACK TO {_STATEMENT}; RELEASE {_STATEMENT}")
            raise
        await _run_unchecked(connection, f"RELEASE {_STATEMENT}")
        return result


def imitating_autocommit(connection: Connection) -> AbstractContextManager[None]:
    return overridden(connection, **{_AUTOCOMMIT: _Autocommit(connection)})


def observing_errors(connection: Connection, listener: ErrorListener) -> AbstractContextManager[None]:
    """Wrap `wait`, through which every cursor, copy and pipeline receives its results, also under an ORM."""
    plain: Method = connection.wait

    def wait(*args: object, **options: object) -> object:
        try:
            return plain(*args, **options)
        except psycopg.Error as error:
            listener(error)
            raise

    async def wait_async(*args: object, **options: object) -> object:
        try:
            return await plain(*args, **options)
        except psycopg.Error as error:
            listener(error)
            raise

    is_async = isinstance(connection, psycopg.AsyncConnection)
    return overridden(connection, wait=wait_async if is_async else wait)


@functools.cache
def watch_connections() -> None:
    """Wrap the cursors of all connections. Outside an agent's handler, the wrappers do nothing."""
    log.debug("wrapping psycopg's cursors to find writes through second connections")
    for kind, names, wrap in (
        (psycopg.Cursor, ("execute", "executemany", "copy"), _checked),
        (psycopg.AsyncCursor, ("execute", "executemany"), _checked_async),
        (psycopg.AsyncCursor, ("copy",), _checked_async_copy),
    ):
        for name in names:
            method = getattr(kind, name)
            setattr(kind, name, functools.wraps(method)(wrap(method)))


def _checked(method: Method) -> Method:
    def call(cursor: psycopg.Cursor[Any], *args: object, **options: object) -> object:
        watch = current_watch()
        if watch and (query := watch.query_for(cursor.connection, _query_in(cursor, args, options))):
            with psycopg.Cursor(cursor.connection, row_factory=tuple_row) as own:
                watch.reject_if_found(own.execute(query, prepare=False).fetchone())
        return method(cursor, *args, **options)

    return call


async def _check_async(
    cursor: psycopg.AsyncCursor[Any], args: tuple[object, ...], options: dict[str, object]
) -> None:
    watch = current_watch()
    if watch and (query := watch.query_for(cursor.connection, _query_in(cursor, args, options))):
        async with psycopg.AsyncCursor(cursor.connection, row_factory=tuple_row) as own:
            await own.execute(query, prepare=False)
            watch.reject_if_found(await own.fetchone())


def _checked_async(method: Method) -> Method:
    async def call(cursor: psycopg.AsyncCursor[Any], *args: object, **options: object) -> object:
        await _check_async(cursor, args, options)
        return await method(cursor, *args, **options)

    return call


def _checked_async_copy(method: Method) -> Method:
    @asynccontextmanager
    async def call(
        cursor: psycopg.AsyncCursor[Any], *args: object, **options: object
    ) -> AsyncIterator[object]:
        await _check_async(cursor, args, options)
        async with method(cursor, *args, **options) as copy:
            yield copy

    return call


class Blocks:
    """Stands in for a connection's `transaction()`, and checks the changes where a block would commit."""

    def __init__(self, connection: Connection, confinement: Confinement) -> None:
        self._connection = connection
        self._confinement = confinement
        self._plain_transaction: Method = connection.transaction
        self._outer_blocks = open_blocks(connection)
        self._settled_queries = 0

    def methods(self, is_async: bool) -> dict[str, object]:
        return {"transaction": self._async_block if is_async else self._block, _BLOCKS: self}

    async def check_statement(self, query: str) -> None:
        """Check the changes after a write that would have committed by itself."""
        connection = self._connection
        commits = connection.autocommit and open_blocks(connection) == self._outer_blocks
        if commits and connection.pgconn.pipeline_status == PipelineStatus.OFF and written_tables(query):
            await self._check(f"RELEASE {_CHECK}")

    async def _commit(self) -> None:
        # A pipeline takes one statement at a time, and reports its errors later.
        pgconn = self._connection.pgconn
        is_open = pgconn.transaction_status == TransactionStatus.INTRANS
        if is_open and pgconn.pipeline_status == PipelineStatus.OFF:
            await self._check(f"RELEASE {_CHECK}")

    async def _check(self, release: str) -> None:
        self._confinement.raise_failure()
        try:
            await self._run(f"{_CHECK}; {CHECK_COMMIT}; {release}")
        except psycopg.Error:
            # A failed commit leaves the connection usable, so that the handler can release its locks.
            if self._confinement.failure:
                await self._run(f"ROLLBACK TO {_CHECK}")
            raise

    @contextmanager
    def _block(self, *args: object, **options: object) -> Iterator[object]:
        commits = self._would_be_idle()
        try:
            with self._plain_transaction(*args, **options) as transaction:
                yield transaction
        finally:
            if commits:
                run_blocking(self._commit())

    @asynccontextmanager
    async def _async_block(self, *args: object, **options: object) -> AsyncIterator[object]:
        commits = self._would_be_idle()
        try:
            async with self._plain_transaction(*args, **options) as transaction:
                yield transaction
        finally:
            if commits:
                await self._commit()

    def _would_be_idle(self) -> bool:
        """Whether a `transaction()` block would begin and commit a real transaction without the guard."""
        is_outermost = open_blocks(self._connection) == self._outer_blocks
        is_settled = self._connection.autocommit or self._confinement.queries == self._settled_queries
        return is_outermost and is_settled

    async def _run(self, statement: str) -> None:
        log.debug("standing in for the handler's transaction with `%s`", statement)
        await resolved(self._connection.execute(statement, prepare=False))
        self._settled_queries = self._confinement.queries


class Savepoints(Blocks):
    """Stands in for all transaction methods of a connection, and turns commits into savepoints."""

    def methods(self, is_async: bool) -> dict[str, object]:
        if is_async:
            return super().methods(is_async) | {"commit": self._commit, "rollback": self._rollback}
        return super().methods(is_async) | {
            "commit": lambda: run_blocking(self._commit()),
            "rollback": lambda: run_blocking(self._rollback()),
        }

    async def set(self) -> None:
        await self._run(_SET)

    async def _commit(self) -> None:
        if self._connection.pgconn.transaction_status == TransactionStatus.INERROR:
            await self._rollback()  # PostgreSQL does the same with the commit of a failed transaction.
            return self._confinement.raise_failure()

        await self._check(f"RELEASE {_SET}; {_SET}")

    async def _rollback(self) -> None:
        # In autocommit mode, the handler takes each of its statements for committed.
        if not self._connection.autocommit:
            await self._run(f"ROLLBACK TO {_SET}")
