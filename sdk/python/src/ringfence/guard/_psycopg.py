"""Writes through a psycopg connection."""

import functools
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row

from ..errors import ConfigurationError
from ._database import Database, entered, resolved, transaction_ended


def is_idle(connection: Any) -> bool:
    return bool(connection.info.transaction_status == TransactionStatus.IDLE)


class Psycopg(Database):
    def in_transaction(self) -> bool:
        return not is_idle(self.native)

    def atomic(self) -> Any:
        return self.native.transaction()

    @contextmanager
    def confined(self) -> Iterator[None]:
        plain = self.native.cursor_factory
        self.native.cursor_factory = _confined_cursor(plain)
        try:
            yield
        finally:
            self.native.cursor_factory = plain

    def require_commit(self) -> None:
        if getattr(self.native, "_num_transactions", 0):
            raise ConfigurationError(
                "the connection is inside psycopg's `transaction()` block, in which the guard cannot commit; "
                "supply the connection without that block"
            )

    async def _row(self, query: str, parameters: Sequence[object]) -> Any:
        async with entered(self.native.cursor(row_factory=tuple_row)) as cursor:
            await resolved(cursor.execute(query, parameters))
            return await resolved(cursor.fetchone())


@functools.cache
def _confined_cursor(plain: type) -> type:
    def checked(method: Callable[..., Any]) -> Callable[..., Any]:
        def call(cursor: Any, *args: Any, **options: Any) -> Any:
            if type(cursor) is cursor.connection.cursor_factory and is_idle(cursor.connection):
                raise transaction_ended()
            return method(cursor, *args, **options)

        return call

    names = ("execute", "executemany", "copy", "stream")
    return type(plain.__name__, (plain,), {name: checked(getattr(plain, name)) for name in names})
