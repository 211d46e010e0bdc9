"""A handler's own commits, for every driver. The SQL functions check them, and record the write's key."""

import json
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Literal, Protocol

from ..._common.log import guard_log as log
from .._common.rejection import Json
from .confinement import Confinement, commit_forbidden
from .marks import unmarked

Mode = Literal["real", "savepoint", "forbidden"]
"""What an explicit commit is. It is forbidden if the guard does not own the transaction."""

_SAVEPOINT = "SAVEPOINT ringfence_commit"
# The handler may have set a role that cannot use our schema. Not every effect has noted a role.
_TAKE_ROLE = """
    SELECT ARRAY[current_setting('role'), set_config('role',
        coalesce(nullif(current_setting('ringfence.role', true), ''), current_setting('role')), true)]"""
_PREPARE = "SELECT ringfence.prepare_commit(CAST(%s AS jsonb), CAST(%s AS bigint))::text"
_RETAKE_ROLE = "SELECT current_setting('role'), set_config('role', CAST(%s AS text), true)"
_CONTINUE = """
    SELECT set_config('ringfence.role', current_setting('role'), true),
        set_config('idle_in_transaction_session_timeout',
            coalesce(CAST(%s AS text), current_setting('idle_in_transaction_session_timeout')), true),
        ringfence.continue_write(CAST(%s AS jsonb)),
        set_config('role', coalesce(CAST(%s AS text), current_setting('role')), true)"""


class Values(Protocol):
    async def value(self, query: str, *parameters: object) -> Any: ...


class Statements(Values, Protocol):
    """Sends the guard's own statements while the handler runs, past the stand-ins for its transactions."""

    async def run(self, statement: str) -> None: ...


@dataclass
class Commits:
    confinement: Confinement
    mode: Mode
    has_own_blocks: bool
    """Whether the handler expects to begin its own transactions, so that an outermost block commits.

    Any other was written for the guard's transaction. It is spared the round trip for a first savepoint, so a
    rollback before its first commit ends its write.
    """
    attempt: Json
    before: Callable[[Values], Awaitable[int | None]]
    """Runs before the checks, and returns the version that the handler keeps in its own column."""
    after: Callable[[Values], Awaitable[None]]
    """Runs after the checks, if there is something to commit. It can still fail the write."""
    is_own_call: Callable[[], bool]
    """Whether the handler is calling, and not the guard of a write that is nested in it."""
    idle_timeout: str | None
    hooks: list[Callable[[], object]] = field(default_factory=list)
    """The application's after-commit hooks that are due even if the rest of the write fails."""
    is_confirmed: bool = False
    """Whether the database has confirmed a commit."""
    written: Json = field(default_factory=dict)
    """The members of a receipt that list what the confirmed commits have changed."""
    _prepared: tuple[str, list[str]] | None = None

    async def prepare(self, sql: Statements, is_block: bool = False) -> bool:
        """Check the work since the last commit. If this returns true, `commit` must follow at once.

        After an error the connection stays usable, so that the handler can release its locks.
        """
        self.confinement.raise_failure()
        self.confinement.require_open(is_idle=False)
        if self.mode == "forbidden" and not is_block and self.is_own_call():
            self.confinement.fail(commit_forbidden())
            self.confinement.raise_failure()
        if self.mode != "real" or not self.is_own_call() or (is_block and not self.has_own_blocks):
            log.debug("the handler's commit only sets a savepoint")
            return False

        await sql.run(_SAVEPOINT)
        try:
            roles = await sql.value(_TAKE_ROLE)
            if state := await sql.value(_PREPARE, self.attempt, await self.before(sql)):
                await self.after(sql)
                self._prepared = (state, roles)
                return True
        except Exception:
            await self._undo(sql)
            raise
        log.debug("the handler commits, but has changed nothing")
        await self._undo(sql)
        return False

    async def commit(self, sql: Statements, savepoints: Iterable[str] = ()) -> None:
        """Commit, and continue the write. `savepoints` are those that the driver takes to be open."""
        assert self._prepared
        (state, (handlers_role, role)), self._prepared = self._prepared, None
        log.debug("the handler commits")
        self.confinement.has_committed = True
        try:
            # This keeps the connection, also behind a pooler, and the driver's state of its transaction.
            await sql.run("COMMIT AND CHAIN")
            self.is_confirmed = True
            self.written = (json.loads(state)["result"] or {}).get("written") or {}
            for name in savepoints:
                await sql.run(f"SAVEPOINT {name}")
            own_role = None if handlers_role == role else await sql.value(_RETAKE_ROLE, role)
            await sql.value(_CONTINUE, self.idle_timeout, state, own_role)
        except Exception as error:
            self.confinement.fail(error)
            self.confinement.ended = True  # No write would be admitted in the next transaction.
            raise

    def run_hooks(self) -> None:
        """Call this if the write fails, because the rollback has dropped the application's own list."""
        for hook in self.hooks:
            try:
                with unmarked():
                    hook()
            except Exception:
                log.exception("an after-commit hook of a failed write has failed too")

    async def _undo(self, sql: Statements) -> None:
        await sql.run(f"ROLLBACK TO {_SAVEPOINT}")
        await sql.run(f"RELEASE {_SAVEPOINT}")
