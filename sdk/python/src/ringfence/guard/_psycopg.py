"""Writes through a psycopg connection."""

import functools
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import Any

from psycopg import sql
from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row

from ..errors import ConfigurationError
from ._confinement import Confinement
from ._database import Database, entered, resolved
from ._overrides import overridden
from ._psycopg_commits import Savepoints

# The attribute of a connection on which a handler is running.
_CONFINEMENT = "x_ringfence_confinement"


def is_idle(connection: Any) -> bool:
    return bool(connection.pgconn.transaction_status == TransactionStatus.IDLE)


def text_of(query: Any, connection: Any) -> str:
    if type(query) is str:
        return query
    if isinstance(query, sql.Composable):
        return query.as_string(connection)
    if isinstance(query, bytes):
        return query.decode(connection.info.encoding, "replace")
    # A template string has its SQL in `strings`.
    return "?".join(query.strings) if hasattr(query, "strings") else str(query)


class Psycopg(Database):
    def in_transaction(self) -> bool:
        return not is_idle(self.native)

    def atomic(self) -> Any:
        return self.native.transaction()

    @contextmanager
    def confined(self, confinement: Confinement) -> Iterator[None]:
        plain, outer = self.native.cursor_factory, getattr(self.native, _CONFINEMENT, None)
        setattr(self.native, _CONFINEMENT, confinement)
        self.native.cursor_factory = plain if outer else _confined_cursor(plain)
        try:
            yield
        finally:
            self.native.cursor_factory = plain
            setattr(self.native, _CONFINEMENT, outer)

    @asynccontextmanager
    async def absorbing_commits(self, confinement: Confinement) -> AsyncIterator[None]:
        savepoints = Savepoints(self.native, confinement)
        await savepoints.set()
        with overridden(self.native, **savepoints.methods(self.is_async)):
            yield

    def require_commit(self) -> None:
        if getattr(self.native, "_num_transactions", 0):
            raise ConfigurationError(
                "the connection is inside psycopg's `transaction()` block, in which the guard cannot commit; "
                "supply the connection without that block"
            )

    async def backend_pid(self) -> int | None:
        return int(self.native.info.backend_pid)

    async def _row(self, query: str, parameters: Sequence[object]) -> Any:
        if self.is_pooled:
            self.native.prepare_threshold = None
        async with entered(self.native.cursor(row_factory=tuple_row)) as cursor:
            await resolved(cursor.execute(query, parameters))
            return await resolved(cursor.fetchone())


@functools.cache
def _confined_cursor(plain: type) -> type:
    def checked(name: str) -> Callable[..., Any]:
        def call(cursor: Any, *args: Any, **options: Any) -> Any:
            connection = cursor.connection
            if confinement := getattr(connection, _CONFINEMENT, None):
                query = args[0] if args else options.get("query", options.get("statement"))
                confinement.check(text_of(query, connection), is_idle(connection))
            # The method may be wrapped after this class has been cached.
            return getattr(plain, name)(cursor, *args, **options)

        return call

    names = ("execute", "executemany", "copy", "stream")
    return type(plain.__name__, (plain,), {name: checked(name) for name in names})
