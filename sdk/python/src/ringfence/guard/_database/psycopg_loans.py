"""Makes a pool of psycopg return the guard's connection to the handler of a write."""

import functools
import inspect
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

from ...errors import ConfigurationError
from .coroutines import resolved, run_blocking
from .loans import Lender, Loan, current_loan

# The attribute of a lent connection with its `Loan`, because a borrower can return it from another context.
_LOAN = "x_ringfence_loan"


class PoolLender(Lender):
    def __init__(self, pool: Any) -> None:
        super().__init__(pool)
        self.is_async = inspect.iscoroutinefunction(type(pool).getconn)
        for name, method in (("getconn", _get), ("putconn", _put)):
            if name not in vars(pool):
                vars(pool)[name] = functools.partial(method if self.is_async else _blocking(method), pool)

    def connect(self) -> Any:
        return _connect_async(self.source) if self.is_async else _connect(self.source)

    def lend(self, connection: Any) -> Loan:
        return _PoolLoan(self.source, connection)


class _PoolLoan(Loan):
    async def _revoke(self) -> None:
        # The borrower's cursors would otherwise reach the connection's next user.
        await resolved(self.connection.close())
        raise ConfigurationError("the handler kept its connection; return it to the pool before the response")


@contextmanager
def _connect(pool: Any) -> Iterator[Any]:
    connection = type(pool).getconn(pool)
    try:
        yield connection
    finally:
        type(pool).putconn(pool, connection)


@asynccontextmanager
async def _connect_async(pool: Any) -> AsyncIterator[Any]:
    connection = await type(pool).getconn(pool)
    try:
        yield connection
    finally:
        await type(pool).putconn(pool, connection)


def _blocking(method: Any) -> Any:
    return lambda *args, **options: run_blocking(method(*args, **options))


async def _get(pool: Any, *args: object, **options: object) -> Any:
    loan = current_loan()
    if not (loan and loan.source is pool and loan.take()):
        return await resolved(type(pool).getconn(pool, *args, **options))
    vars(loan.connection)[_LOAN] = loan
    return loan.connection


async def _put(pool: Any, conn: Any) -> None:
    if not (loan := vars(conn).pop(_LOAN, None)):
        await resolved(type(pool).putconn(pool, conn))
    elif not loan.has_ended:
        await resolved(conn.rollback())
        loan.is_lent = False
