"""One interface to the application's connection or session.

The methods are coroutines so that the write protocol exists once. On a synchronous driver they never suspend.
"""

import asyncio
import inspect
import json
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from typing import Any, TypeVar

from .commits import Commits
from .confinement import Confinement

T = TypeVar("T")
ErrorListener = Callable[[Exception], None]

# The start time, in microseconds, tells servers apart, even a replica from its primary.
IDENTITY = "current_database() || ' ' || extract(epoch FROM pg_postmaster_start_time())"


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


def encoded(parameters: Sequence[object]) -> list[object]:
    return [json.dumps(each) if isinstance(each, dict | list) else each for each in parameters]


def entered(context: Any) -> AbstractAsyncContextManager[Any]:
    """Adapt a synchronous or asynchronous context manager to `async with`."""
    return context if hasattr(context, "__aenter__") else _Synchronous(context)


class _Synchronous:
    def __init__(self, context: Any) -> None:
        self._context = context

    async def __aenter__(self) -> Any:
        return self._context.__enter__()

    async def __aexit__(self, *error: object) -> Any:
        return self._context.__exit__(*error)


class Database(ABC):
    def __init__(self, native: Any) -> None:
        self.native = native
        self.is_async = inspect.iscoroutinefunction(native.commit)
        self.is_pooled = False
        """Whether a pooler may give each transaction another session, without its prepared statements."""
        self.has_write = False
        """Whether the transaction has a handler's finished write, and not only the guard's own records."""
        self.has_earlier_work = False
        """Whether the guard must end a transaction that the application has begun, as in a dependency."""

    @abstractmethod
    def in_transaction(self) -> bool: ...

    @abstractmethod
    def atomic(self) -> Any:
        """Return the driver's context manager for a transaction, or for a savepoint within an open one."""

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

    async def value(self, query: str, *parameters: object) -> Any:
        """Return the first column of a query's only row. Dicts and lists are sent as JSON text."""
        return (await self._row(query, encoded(parameters)))[0]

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
