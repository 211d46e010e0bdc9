"""Writes through a psycopg connection."""

from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext, suppress
from typing import Any

from psycopg.rows import tuple_row

from ...errors import ConfigurationError
from .._common.overrides import overridden
from . import pipeline
from .commits import Commits
from .confinement import Confinement
from .coroutines import entered, resolved
from .database import Database, is_idle
from .psycopg_patches import (
    ConnectionMethods,
    confined,
    counting_as_block,
    imitating_autocommit,
    open_blocks,
    plain_transaction,
    require_patchable,
)
from .statements import Statement, send_each


class Psycopg(Database):
    def __init__(self, native: Any) -> None:
        super().__init__(native)
        self._expects_autocommit = native.autocommit and not self.in_transaction()
        self._outer_savepoint: str | None = None
        self._must_begin = False
        self._methods: ConnectionMethods | None = None

    def in_transaction(self) -> bool:
        return not is_idle(self.native)

    @asynccontextmanager
    async def atomic(self) -> AsyncIterator[None]:
        async with entered(plain_transaction(self.native)()) as block:
            self._outer_savepoint = block.savepoint_name
            yield

    @asynccontextmanager
    async def _outermost(self) -> AsyncIterator[None]:
        """psycopg's `transaction()` would send BEGIN and COMMIT by themselves."""
        if not (self.has_earlier_work or pipeline.is_available(self.native)):
            async with self.atomic():
                yield
            return

        self._outer_savepoint, self._must_begin = None, not self.has_earlier_work
        try:
            with counting_as_block(self.native):
                yield
            await resolved(self.native.commit())
        except BaseException:
            self.has_earlier_work = self._must_begin = False
            with suppress(Exception):
                await self.rollback()
            raise

    async def send(self, *statements: Statement) -> None:
        if not pipeline.is_available(self.native):
            return await send_each(statements, self._result)
        if self.is_pooled:
            self.native.prepare_threshold = None
        begins, self._must_begin = self._must_begin, False
        await pipeline.send(self.native, statements, begins)

    async def require_patchable(self) -> None:
        require_patchable(self.native)

    def confined(self, confinement: Confinement) -> AbstractContextManager[None]:
        return confined(self.native, confinement)

    @asynccontextmanager
    async def taking_commits(self, commits: Commits) -> AsyncIterator[None]:
        self._methods = ConnectionMethods(self.native, commits, self._outer_savepoint, self.has_earlier_work)
        with overridden(self.native, **self._methods.attributes(self.is_async)):
            yield

    async def commit_saved_rows(self) -> None:
        if self._expects_autocommit and self._methods:
            await self._methods.commit_saved_rows()

    def imitating_autocommit(self, confinement: Confinement) -> AbstractContextManager[None]:
        return imitating_autocommit(self.native) if self._expects_autocommit else nullcontext()

    async def disconnect(self) -> None:
        await resolved(self.native.close())

    def require_commit(self) -> None:
        if open_blocks(self.native):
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
            return (
                await resolved(cursor.fetchone())
                if query.startswith("SELECT") or cursor.description
                else None
            )
