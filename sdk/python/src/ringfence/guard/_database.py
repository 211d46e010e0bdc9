"""One interface to the application's connection or session.

The methods are coroutines so that the write protocol exists once. On a synchronous driver they never suspend.
"""

import inspect
import json
import sys
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Coroutine, Sequence
from contextlib import asynccontextmanager
from typing import Any, TypeVar

import psycopg
from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row

from ..errors import ConfigurationError
from ._rejection import Rejection

T = TypeVar("T")

# Lock timeout, deadlock, serialization failure and statement timeout.
_BUSY_STATES = ("55P03", "40P01", "40001", "57014")
# Connection errors, a server shutdown and the timeout of an idle transaction.
_DISCONNECTED_STATES = ("08", "57P", "25P03")


def run_blocking(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends, without an event loop."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    coroutine.close()
    raise TypeError("a synchronous write tried to await; use an async connection and `execute_async`")


async def resolved(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


@asynccontextmanager
async def entered(context: Any) -> AsyncIterator[Any]:
    """Enter a synchronous or asynchronous context manager."""
    if hasattr(context, "__aenter__"):
        async with context as value:
            yield value
    else:
        with context as value:
            yield value


class Database(ABC):
    def __init__(self, native: Any) -> None:
        self.native = native
        self.is_async = inspect.iscoroutinefunction(native.commit)

    @abstractmethod
    def in_transaction(self) -> bool: ...

    @abstractmethod
    def atomic(self) -> Any:
        """Return the driver's context manager for a transaction, or for a savepoint within an open one."""

    @abstractmethod
    async def _row(self, query: str, parameters: Sequence[object]) -> Any: ...

    async def value(self, query: str, *parameters: object) -> Any:
        """Return the first column of a query's only row. Dicts and lists are sent as JSON text."""
        encoded = [json.dumps(each) if isinstance(each, dict | list) else each for each in parameters]
        return (await self._row(query, encoded))[0]

    async def commit(self) -> None:
        if self.in_transaction():
            await resolved(self.native.commit())


class Psycopg(Database):
    def in_transaction(self) -> bool:
        return bool(self.native.info.transaction_status != TransactionStatus.IDLE)

    def atomic(self) -> Any:
        return self.native.transaction()

    async def _row(self, query: str, parameters: Sequence[object]) -> Any:
        async with entered(self.native.cursor(row_factory=tuple_row)) as cursor:
            await resolved(cursor.execute(query, parameters))
            return await resolved(cursor.fetchone())


class SqlAlchemy(Database):
    def in_transaction(self) -> bool:
        return bool(self.native.in_transaction())

    def atomic(self) -> Any:
        return self.native.begin_nested() if self.in_transaction() else self.native.begin()

    async def _row(self, query: str, parameters: Sequence[object]) -> Any:
        from sqlalchemy import text

        if hasattr(self.native, "flush"):
            # Pending ORM changes must fail here, because a preview never reaches the commit.
            await resolved(self.native.flush())
        named = {f"p{number}": value for number, value in enumerate(parameters)}
        statement = text(query % tuple(f":{name}" for name in named))
        return (await resolved(self.native.execute(statement, named))).one()


_SQLALCHEMY_TYPES = (
    ("sqlalchemy.engine", "Connection"),
    ("sqlalchemy.orm", "Session"),
    ("sqlalchemy.ext.asyncio", "AsyncConnection"),
    ("sqlalchemy.ext.asyncio", "AsyncSession"),
)


def adapt(native: object) -> Database | None:
    if isinstance(native, Database):
        return native
    if isinstance(native, psycopg.Connection | psycopg.AsyncConnection):
        return Psycopg(native)
    # SQLAlchemy is optional. If the object is from there, its module has been imported.
    types = tuple(getattr(sys.modules.get(module), name, ()) for module, name in _SQLALCHEMY_TYPES)
    return SqlAlchemy(native) if isinstance(native, types) else None


def _driver_error(error: BaseException) -> psycopg.Error | None:
    """Unwrap the error of an ORM."""
    return next((each for each in (error, error.__cause__) if isinstance(each, psycopg.Error)), None)


def explain_misuse(error: BaseException) -> None:
    """Replace the SQL functions' advice, which is for their direct callers."""
    if (cause := _driver_error(error)) and cause.sqlstate == "RF500":
        raise ConfigurationError(
            f"{cause.diag.message_primary}; use READ COMMITTED, and leave the commit to the guard"
        ) from error


def transient_rejection(error: BaseException) -> Rejection | None:
    """Return the 503 for a database error that a retry may resolve."""
    if not (cause := _driver_error(error)):
        return None
    state = cause.sqlstate
    if state in _BUSY_STATES:
        return Rejection("busy", "the database is busy; retry with the same idempotency key")
    if state.startswith(_DISCONNECTED_STATES) if state else isinstance(cause, psycopg.OperationalError):
        return Rejection("outcome_uncertain", "the database connection failed; retry with the same key")
    return None
