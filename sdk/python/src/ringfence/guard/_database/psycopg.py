"""Writes through a psycopg connection."""

from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext
from typing import Any

from psycopg.rows import tuple_row

from ...errors import ConfigurationError
from .._common.overrides import overridden
from .confinement import Confinement
from .database import Database, entered, resolved
from .psycopg_patches import (
    Blocks,
    Savepoints,
    confined,
    imitating_autocommit,
    is_idle,
    open_blocks,
    require_patchable,
)


class Psycopg(Database):
    def __init__(self, native: Any) -> None:
        super().__init__(native)
        self._expects_autocommit = native.autocommit and not self.in_transaction()

    def in_transaction(self) -> bool:
        return not is_idle(self.native)

    def atomic(self) -> Any:
        return self.native.transaction()

    async def require_patchable(self) -> None:
        require_patchable(self.native)

    def confined(self, confinement: Confinement) -> AbstractContextManager[None]:
        return confined(self.native, confinement)

    @asynccontextmanager
    async def absorbing_commits(self, confinement: Confinement) -> AsyncIterator[None]:
        savepoints = Savepoints(self.native, confinement)
        await savepoints.set()
        with overridden(self.native, **savepoints.methods(self.is_async)):
            yield

    def checking_blocks(self, confinement: Confinement) -> AbstractContextManager[None]:
        return overridden(self.native, **Blocks(self.native, confinement).methods(self.is_async))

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
            return await resolved(cursor.fetchone())
