"""Turns a handler's commits on a psycopg connection into savepoints."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

from psycopg.pq import TransactionStatus

from ._confinement import Confinement
from ._database import resolved, run_blocking

_SET = "SAVEPOINT ringfence_handler"


class Savepoints:
    """Stands in for the transaction methods of a connection."""

    def __init__(self, connection: Any, confinement: Confinement) -> None:
        self._connection = connection
        self._confinement = confinement
        self._plain_transaction = connection.transaction
        self._outer_blocks = connection._num_transactions
        self._settled_queries = 0

    def methods(self, is_async: bool) -> dict[str, object]:
        if is_async:
            return {"commit": self._commit, "rollback": self._rollback, "transaction": self._async_block}
        return {
            "commit": lambda: run_blocking(self._commit()),
            "rollback": lambda: run_blocking(self._rollback()),
            "transaction": self._block,
        }

    async def set(self) -> None:
        await self._run(_SET)

    async def _commit(self) -> None:
        if self._connection.pgconn.transaction_status == TransactionStatus.INERROR:
            await self._rollback()  # PostgreSQL does the same with the commit of a failed transaction.
        else:
            await self._run(f"RELEASE {_SET}; {_SET}")

    async def _rollback(self) -> None:
        # In autocommit mode, the handler takes each of its statements for committed.
        if not self._connection.autocommit:
            await self._run(f"ROLLBACK TO {_SET}")

    @contextmanager
    def _block(self, *args: Any, **options: Any) -> Iterator[Any]:
        commits = self._would_be_idle()
        try:
            with self._plain_transaction(*args, **options) as transaction:
                yield transaction
        finally:
            if commits:
                run_blocking(self._commit())

    @asynccontextmanager
    async def _async_block(self, *args: Any, **options: Any) -> AsyncIterator[Any]:
        commits = self._would_be_idle()
        try:
            async with self._plain_transaction(*args, **options) as transaction:
                yield transaction
        finally:
            if commits:
                await self._commit()

    def _would_be_idle(self) -> bool:
        """Whether a `transaction()` block would begin and commit a real transaction without the guard."""
        is_outermost = self._connection._num_transactions == self._outer_blocks
        return is_outermost and self._confinement.queries == self._settled_queries

    async def _run(self, statement: str) -> None:
        await resolved(self._connection.execute(statement, prepare=False))
        self._settled_queries = self._confinement.queries
