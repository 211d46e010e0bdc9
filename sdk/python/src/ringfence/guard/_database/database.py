"""One interface to the application's connection or session.

The methods are coroutines so that the write protocol exists once.
"""

import asyncio
import inspect
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractContextManager, ExitStack, asynccontextmanager, nullcontext, suppress
from typing import Any, TypeVar

from psycopg.pq import TransactionStatus

from . import pipeline
from .commits import Commits
from .confinement import Confinement
from .coroutines import entered, resolved
from .statements import Statement, call, encoded

T = TypeVar("T")
ErrorListener = Callable[[Exception], None]

# The start time, in microseconds, tells servers apart, even a replica from its primary.
IDENTITY = "current_database() || ' ' || extract(epoch FROM pg_postmaster_start_time())"


def is_idle(driver: Any) -> bool:
    """Whether a connection of psycopg or asyncpg is outside any transaction."""
    if hasattr(driver, "pgconn"):
        return bool(driver.pgconn.transaction_status == TransactionStatus.IDLE)
    return not driver.is_in_transaction()


class Database(ABC):
    has_handler_savepoint = True
    """Whether a handler with its own blocks needs `HANDLER_SAVEPOINT`, which the guard sets in advance."""

    def __init__(self, native: Any) -> None:
        self.native = native
        self.is_async = inspect.iscoroutinefunction(native.commit)
        self.is_pooled = False
        """Whether a pooler may give each transaction another session, without its prepared statements."""
        self.has_write = False
        """Whether the transaction has a handler's finished write, and not only the guard's own records."""
        self.has_earlier_work = False
        """Whether the guard must end a transaction that the application has begun, as in a dependency."""
        self._until_commit: ExitStack | None = None

    @abstractmethod
    def in_transaction(self) -> bool: ...

    @abstractmethod
    def atomic(self) -> Any:
        """Return the driver's context manager for a transaction, or for a savepoint within an open one."""

    @asynccontextmanager
    async def outermost(self) -> AsyncIterator[None]:
        """Begin a transaction, or take over the one with the earlier work, and end it with the block.

        The block must start with `send`, and can end with `send_with_commit`.
        """
        try:
            with ExitStack() as self._until_commit:
                async with entered(self._outermost()):
                    yield
        finally:
            self._until_commit = None

    def _outermost(self) -> Any:
        return self._taking_over() if self.has_earlier_work else self.atomic()

    @asynccontextmanager
    async def _taking_over(self) -> AsyncIterator[None]:
        try:
            yield
            await self.commit()
        except BaseException:
            with suppress(Exception):
                await self.discard_earlier_work()
            raise

    @abstractmethod
    async def send(self, *statements: Statement) -> None:
        """Run statements up to the first error, in one round trip if the driver can."""

    async def send_with_commit(self, statement: Statement) -> bool:
        """Leave a statement to the commit of `outermost`. Return false if that is not possible."""
        if not (self._until_commit and await self._commits_only_driver()):
            return False
        if is_possible := pipeline.is_available(driver := await self.driver_connection()):
            self._until_commit.enter_context(pipeline.sending_with_commit(driver, statement))
        return is_possible

    async def _commits_only_driver(self) -> bool:
        """Whether the commit reaches the driver and no other database, which a rejection must stop too."""
        return True

    @abstractmethod
    def confined(self, confinement: Confinement) -> Any:
        """Return a context manager within which `confinement` checks every query before it is sent."""

    @abstractmethod
    def taking_commits(self, commits: Commits) -> Any:
        """Return a context manager within which `commits` gets each commit, which a rollback keeps."""

    @abstractmethod
    async def require_patchable(self) -> None:
        """Raise `ConfigurationError` if the driver lacks a name that the guard's patches need."""

    @abstractmethod
    async def disconnect(self) -> None:
        """Close the connection on which the handler has run, so that no pool reuses its session."""

    def imitating_autocommit(self, confinement: Confinement) -> AbstractContextManager[None]:
        """Return a context manager within which a statement fails as it would in a person's request."""
        return nullcontext()

    async def commit_saved_rows(self) -> None:
        """Commit what a handler that is failing has saved in autocommit. Call this within both of those."""
        return

    async def discard_handlers_work(self) -> None:
        """Roll back to the handler's last commit. Call this within `taking_commits`."""
        await self.rollback()

    def holding_hooks(self, commits: bool) -> AbstractContextManager[None]:
        """Return a context manager within which commit hooks run only for the commit of a write.

        `commits` means that the guard ends the transaction, and not the application.
        """
        return nullcontext()

    def in_test_case(self) -> bool:
        """Whether a test has opened the transaction, which then never commits."""
        return False

    @abstractmethod
    async def _row(self, query: str, parameters: Sequence[object]) -> Any: ...

    async def _result(self, statement: Statement) -> Any:
        return await self._row(statement.query, encoded(statement.parameters))

    async def value(self, query: str, *parameters: object) -> Any:
        """Return the first column of a query's only row. Dicts and lists are sent as JSON text."""
        return (await self._row(query, encoded(parameters)))[0]

    async def call(self, function: str, /, **arguments: Any) -> Any:
        """Call a function of the API, and return its result as JSON. See `statements.call`."""
        await self.send(statement := call(function, **arguments))
        return statement.json

    async def commit(self) -> None:
        if self.in_transaction():
            await resolved(self.native.commit())

    async def rollback(self) -> None:
        await resolved(self.native.rollback())

    async def discard_earlier_work(self) -> None:
        """Roll back what the application has done before a write that does not take place."""
        if self.has_earlier_work:
            self.has_earlier_work = False
            await self.rollback()

    async def blocking(self, call: Callable[[], T]) -> T:
        """Make a blocking call, in a thread if this database is used from an event loop."""
        return await asyncio.to_thread(call) if self.is_async else call()

    async def driver_connection(self) -> object:
        """Return the driver's connection, which an ORM wraps."""
        return self.native

    async def backend_pid(self) -> int | None:
        """Return the process ID from the handshake, if the guard can turn off prepared statements."""
        return None

    async def reload(self) -> None:
        """Read the objects that an ORM has cached again."""
        return

    def require_commit(self) -> None:
        """Raise `ConfigurationError` if the guard would not be allowed to commit."""
        return

    def on_commit(self, call: Callable[[], object]) -> None:
        """Call a function after the application's commit, if the driver reports commits."""
        return
