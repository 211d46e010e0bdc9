"""Calls the owner's `on_rollback` if a handler has run and its work is certainly gone."""

from collections.abc import Awaitable, Callable
from typing import Any

from ..._common.log import guard_log as log
from .._common.messages import Request
from .._database.database import Database

_IS_ABORTED = "SELECT txid_status(CAST(%s AS bigint)) = 'aborted'"


class RollbackHook:
    def __init__(self, hook: Callable[[Any], object] | None, request: Request) -> None:
        self._hook = hook
        self._request = request
        self._transaction_id: int | None = None
        self.is_due = False
        """Whether the handler has begun, and the guard has not seen its work commit."""

    async def note_transaction(self, db: Database) -> None:
        """Call this just before the commit."""
        if self._hook:
            self._transaction_id = await db.value("SELECT txid_current()")

    async def call_if_due(self, may_have_committed: bool, transact: Callable[..., Awaitable[Any]]) -> None:
        """`transact` runs a function on the guard's own connection."""
        if not self._hook or not self.is_due:
            return

        # A commit fails in the same way for a deferred constraint, a lost response and an after-commit hook.
        if may_have_committed and self._transaction_id is not None:
            try:
                if not await transact(lambda db: db.value(_IS_ABORTED, self._transaction_id)):
                    return
            except Exception as error:
                log.warning("not calling `on_rollback`, because the write may have committed: %s", error)
                return
        self._hook(self._request if self._request.native is None else self._request.native)
