"""The guard's changes to a handler's connection of psycopg, which Django and SQLAlchemy also use."""

import functools
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from typing import Any

import psycopg
from psycopg import sql
from psycopg.pq import PipelineStatus, TransactionStatus
from psycopg.rows import tuple_row

from ..._common.log import guard_log as log
from .._common.overrides import overridden, require_names
from . import pipeline
from .commits import Commits
from .confinement import Confinement, controls_transaction, written_tables
from .coroutines import resolved, run_blocking
from .database import ErrorListener, is_idle
from .savepoints import Savepoints
from .statements import Statement, encoded, send_each

Connection = psycopg.Connection[Any] | psycopg.AsyncConnection[Any]
Cursor = psycopg.Cursor[Any] | psycopg.AsyncCursor[Any]
Method = Callable[..., Any]

# The attribute of a connection on which a handler is running.
_CONFINEMENT = "x_ringfence_confinement"
# The attribute of a connection whose handler expects autocommit.
_AUTOCOMMIT = "x_ringfence_autocommit"
# The attribute of a connection with the `ConnectionMethods` of its handler.
_METHODS = "x_ringfence_methods"
_QUERY_METHODS = ("execute", "executemany", "copy", "stream")
_STATEMENT = "SAVEPOINT ringfence_statement"


def require_patchable(connection: Connection) -> None:
    require_names("psycopg", connection, "__dict__", "_num_transactions", "cursor_factory", "wait")
    for kind in (psycopg.Cursor, psycopg.AsyncCursor):
        require_names("psycopg", kind, *_QUERY_METHODS)


def open_blocks(connection: Connection) -> int:
    """Return the number of `transaction()` blocks that the connection is in."""
    # This runs before `require_patchable`, which reports a missing name.
    return getattr(connection, "_num_transactions", 0)


@contextmanager
def counting_as_block(connection: Connection) -> Iterator[None]:
    """Make psycopg refuse `commit` and `rollback`, as within `transaction()`."""
    connection._num_transactions += 1
    try:
        yield
    finally:
        connection._num_transactions -= 1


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
    if methods := getattr(connection, _METHODS, None):
        await methods.check_statement(query)
    return result


async def _run_unchecked(connection: Connection, statement: str) -> None:
    await Unchecked(connection).run(statement)


class Unchecked:
    """Sends the guard's own statements past the handler's cursors."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    async def run(self, statement: str) -> None:
        await resolved(self._cursor().execute(statement, prepare=False))

    async def send(self, *statements: Statement) -> None:
        if pipeline.is_available(self._connection):
            await pipeline.send(self._connection, statements)
        else:
            await send_each(statements, self._result)

    async def _result(self, statement: Statement) -> Any:
        query, parameters = statement.query, encoded(statement.parameters) or None
        cursor = await resolved(self._cursor().execute(query, parameters, prepare=False))
        return await resolved(cursor.fetchone()) if query.startswith("SELECT") else None

    def _cursor(self) -> Any:
        is_async = isinstance(self._connection, psycopg.AsyncConnection)
        kind: Method = psycopg.AsyncCursor if is_async else psycopg.Cursor
        return kind(self._connection, row_factory=tuple_row)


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


def plain_transaction(connection: Connection) -> Method:
    """Return the connection's own `transaction`, even within the handler of another write."""
    methods: ConnectionMethods | None = getattr(connection, _METHODS, None)
    return methods.plain_transaction if methods else connection.transaction


class ConnectionMethods:
    """Stands in for the transaction methods of a connection.

    `outer` is the guard's own savepoint, if it has one. `has_earlier_work` means that the application has
    begun the transaction.
    """

    def __init__(
        self, connection: Connection, commits: Commits, outer: str | None, has_earlier_work: bool
    ) -> None:
        self.plain_transaction = plain_transaction(connection)
        self._connection = connection
        self._commits = commits
        self._confinement = commits.confinement
        self._sql = Unchecked(connection)
        self._savepoints = Savepoints(self._sql, commits, lambda: bool(self._confinement.failure))
        self._outer = [outer] if outer else []
        self._outer_blocks = open_blocks(connection)
        self._is_set = commits.has_own_blocks
        # If the application had begun the transaction, a person's handler would also start in it.
        is_settled = self._is_set and not (outer or has_earlier_work)
        self._settled_queries = self._confinement.queries if is_settled else None

    def attributes(self, is_async: bool) -> dict[str, object]:
        if is_async:
            own = {"transaction": self._async_block, "commit": self._commit, "rollback": self._rollback}
            return {**own, _METHODS: self}
        return {
            "transaction": self._block,
            "commit": lambda: run_blocking(self._commit()),
            "rollback": lambda: run_blocking(self._rollback()),
            _METHODS: self,
        }

    async def check_statement(self, query: str) -> None:
        """Check the changes after a write that would have committed by itself."""
        commits = self._connection.autocommit and self._commits.has_own_blocks and self._is_outside_blocks()
        if commits and not self._is_in_pipeline() and written_tables(query):
            self._confinement.raise_failure()
            await self._run(self._savepoints.check)

    async def commit_saved_rows(self) -> None:
        is_open = self._connection.pgconn.transaction_status == TransactionStatus.INTRANS
        if is_open and await self._commits.prepare(self._sql):
            await self._commits.commit_prepared(self._sql, self._outer)

    async def _commit(self, is_block: bool = False) -> None:
        if not self._is_outside_blocks():
            raise psycopg.ProgrammingError("commit() is forbidden within a transaction() block")
        if self._connection.pgconn.transaction_status == TransactionStatus.INERROR:
            await self._rollback()  # PostgreSQL does the same with the commit of a failed transaction.
            return self._confinement.raise_failure()

        self._confinement.require_open(is_idle(self._connection))
        try:
            is_pipelined = pipeline.is_available(self._connection)
            is_real = await self._commits.commit(self._sql, self._outer, is_pipelined, is_block)
        except psycopg.Error:
            if not self._confinement.failure and (is_block or not self._connection.autocommit):
                await self._return_to_savepoint()  # A deferred constraint has failed the commit.
            raise

        if is_real:
            self._is_set, self._settled_queries = True, self._confinement.queries
        elif not self._is_in_pipeline():  # A pipeline would report the check's failure too late.
            self._confinement.raise_failure()
            await self._run(lambda: self._savepoints.advance(self._is_set))
            self._is_set = True

    async def _rollback(self) -> None:
        # In autocommit mode, the handler takes each of its statements for committed.
        if not self._connection.autocommit:
            await self._return_to_savepoint()

    async def _set(self) -> None:
        await self._run(self._savepoints.set)
        self._is_set = True

    async def _return_to_savepoint(self) -> None:
        self._confinement.has_likely_change = False
        if self._is_set:
            await self._run(self._savepoints.roll_back)
        else:
            self._confinement.ended = True

    @contextmanager
    def _block(self, *args: object, **options: object) -> Iterator[object]:
        is_outermost, commits = run_blocking(self._begin_block()), False
        try:
            with self.plain_transaction(*args, **options) as transaction:
                yield transaction
                commits = not transaction.force_rollback
        finally:
            self._end_block(is_outermost)
        if is_outermost and commits:
            run_blocking(self._commit(is_block=True))

    @asynccontextmanager
    async def _async_block(self, *args: object, **options: object) -> AsyncIterator[object]:
        is_outermost, commits = await self._begin_block(), False
        try:
            async with self.plain_transaction(*args, **options) as transaction:
                yield transaction
                commits = not transaction.force_rollback
        finally:
            self._end_block(is_outermost)
        if is_outermost and commits:
            await self._commit(is_block=True)

    async def _begin_block(self) -> bool:
        """Return whether a `transaction()` block would begin and commit a transaction without the guard."""
        if not (self._commits.has_own_blocks and self._is_outside_blocks()):
            return False
        if not self._connection.autocommit:
            return self._confinement.queries == self._settled_queries

        # If the block's commit fails, the statements before it must stay.
        await self._set()
        return True

    def _end_block(self, is_outermost: bool) -> None:
        if is_outermost:
            self._settled_queries = self._confinement.queries

    def _is_outside_blocks(self) -> bool:
        return open_blocks(self._connection) == self._outer_blocks

    def _is_in_pipeline(self) -> bool:
        return bool(self._connection.pgconn.pipeline_status != PipelineStatus.OFF)

    async def _run(self, step: Callable[[], Awaitable[None]]) -> None:
        self._confinement.require_open(is_idle(self._connection))
        await step()
        self._settled_queries = self._confinement.queries
