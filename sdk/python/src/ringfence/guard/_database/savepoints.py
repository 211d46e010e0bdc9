"""The savepoints that stand in for a handler's commits and rollbacks, for every driver."""

from collections.abc import Callable

from ..._common.log import guard_log as log
from .commits import Commits, Statements
from .statements import HANDLER_SAVEPOINT, Statement, savepoint

_CHECK = "ringfence_check"


class Savepoints:
    """The handler's savepoint follows its last commit. `may_recover` is asked after a failed check."""

    def __init__(self, sql: Statements, commits: Commits, may_recover: Callable[[], bool]) -> None:
        self._sql, self._commits, self._may_recover = sql, commits, may_recover

    async def set(self) -> None:
        await self._sql.send(savepoint(HANDLER_SAVEPOINT))

    async def roll_back(self) -> None:
        log.debug("the handler's rollback returns to its savepoint")
        await self._sql.send(Statement(f"ROLLBACK TO {HANDLER_SAVEPOINT}"))

    async def check(self) -> None:
        """Check the changes of a statement or block that would have committed by itself."""
        await self._check(_CHECK)

    async def advance(self, is_set: bool) -> None:
        """Check the changes at a commit that is not real, and move the handler's savepoint past them."""
        await self._check(HANDLER_SAVEPOINT if is_set else _CHECK, savepoint(HANDLER_SAVEPOINT))

    async def _check(self, released: str, *following: Statement) -> None:
        log.debug("checking the handler's changes in place of its commit")
        start, end = savepoint(_CHECK), Statement(f"RELEASE {released}")
        try:
            await self._sql.send(start, *map(Statement, self._commits.checkpoint()), end, *following)
        except Exception:
            # A failed commit leaves the connection usable, so that the handler can release its locks.
            if start.is_done and not end.is_done and self._may_recover():
                await self._sql.send(Statement(f"ROLLBACK TO {_CHECK}"))
            raise
