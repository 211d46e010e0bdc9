"""A handler's own commits, for every driver. The SQL functions check them, and record the write's key."""

import json
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Literal, Protocol

from ..._common.log import guard_log as log
from .._common.rejection import Json
from .confinement import Confinement, commit_forbidden
from .statements import HANDLER_SAVEPOINT, Statement, literal, savepoint
from .tags import untagged

Mode = Literal["real", "savepoint", "forbidden"]
"""What an explicit commit is. It is forbidden if the guard does not own the transaction."""

_SAVEPOINT = "ringfence_commit"
# The handler may have set a role that cannot even name our functions, so the change needs its own statement.
_TAKE_ROLE = (
    "SELECT set_config('ringfence_python.role', current_setting('role'), true), set_config('role', {}, true)"
)
_RESTORE_ROLE = "set_config('role', current_setting('ringfence_python.role'), true)"
# A stored function can hide an advisory unlock, so this retains the locks too.
_CHECKPOINT = f"SELECT ringfence.checkpoint(true, true)::text, {_RESTORE_ROLE}"
_PREPARE = "SELECT ringfence.commit_write(%s, %s)::text"
_RESUME = f"SELECT ringfence.resume_write(%s, CAST(%s AS jsonb))::text, {_RESTORE_ROLE}"
# A setting of the session carries the state across the commit. Without a state, the division stops the batch.
_PREPARE_AND_KEEP = """SELECT (state #> '{result,written}')::text,
    (1 / length(set_config('ringfence_python.state', coalesce(state::text, ''), false)))::text
    FROM ringfence.commit_write(%s) AS state"""
_RESUME_KEPT = f"""SELECT ringfence.resume_write(%s, current_setting('ringfence_python.state')::jsonb)::text,
    set_config('ringfence_python.state', '', false), {_RESTORE_ROLE}"""
_DIVISION_BY_ZERO = "22012"
_IDLE_TIMEOUT = "SELECT set_config('idle_in_transaction_session_timeout', %s, true)"


class Statements(Protocol):
    """Sends the guard's own statements. These bypass the stand-ins for a handler's transactions."""

    async def send(self, *statements: Statement) -> None: ...


@dataclass
class Commits:
    confinement: Confinement
    mode: Mode
    has_own_blocks: bool
    """Whether the handler expects to begin its own transactions, so that an outermost block commits.

    Any other was written for the guard's transaction. It gets no first savepoint, so a rollback before its
    first commit ends its write.
    """
    checks_positions: bool
    """Whether the triggers check the read position of each row, even if an update keeps its values."""
    has_own_checks: bool
    """Whether `before` or `after` has any work. Otherwise a commit can take a single round trip."""
    before: Callable[[Statements], Awaitable[int | None]]
    """Runs before the checks, and returns the version that the handler keeps in its own column."""
    after: Callable[[Statements], Awaitable[None]]
    """Runs after the checks, if there is something to commit. It can still fail the write."""
    is_own_call: Callable[[], bool]
    """Whether the handler is calling, and not the guard of a write that is nested in it."""
    idle_timeout: str | None
    handle: str | None = None
    """Identifies the write to the SQL functions, once `begin_write` has returned."""
    role: str = "none"
    """The role under which the write was admitted."""
    hooks: list[Callable[[], object]] = field(default_factory=list)
    """The application's after-commit hooks that are due even if the rest of the write fails."""
    is_confirmed: bool = False
    """Whether the database has confirmed a commit."""
    written: Json = field(default_factory=dict)
    """The members of a receipt that list what the confirmed commits have changed."""
    _prepared: str | None = None

    def opening(self, sets_savepoint: bool) -> list[Statement]:
        """Return the statements that precede the handler in each of its transactions."""
        timeout = [Statement(_IDLE_TIMEOUT, [self.idle_timeout])] if self.idle_timeout else []
        return [*timeout, savepoint(HANDLER_SAVEPOINT)] if sets_savepoint else timeout

    def checkpoint(self) -> list[str]:
        """Return the statements for a commit that is only a savepoint, as in autocommit or with `atomic`.

        The handler may go on to remove a file, so it must stop here if the guard will reject its changes.
        """
        return [self._take_role().query, _CHECKPOINT]

    async def commit(
        self, sql: Statements, savepoints: Iterable[str], is_pipelined: bool, is_block: bool = False
    ) -> bool:
        """Return whether the commit is real. If so, it is done, and the handler has a new savepoint.

        `savepoints` are those that the driver takes to be open. After a rejection the connection stays
        usable, so that the handler can release its locks.
        """
        # A batch cannot skip its commit without an error in the server's log, so it needs a likely change.
        if is_pipelined and self.confinement.has_likely_change and not self.has_own_checks:
            return self._is_real(is_block) and await self._commit_at_once(sql, savepoints)
        if is_real := await self.prepare(sql, is_block):
            await self.commit_prepared(sql, savepoints, sets_savepoint=True)
        return is_real

    async def prepare(self, sql: Statements, is_block: bool = False) -> bool:
        """Check the work since the last commit. If this returns true, call `commit_prepared` at once."""
        if not self._is_real(is_block):
            return False

        start = savepoint(_SAVEPOINT)
        try:
            # Only a hook's own statement needs the role ahead of the checks.
            pending = [start, self._take_role()]
            if self.has_own_checks:
                await sql.send(*pending)
                pending = []
            prepare = Statement(_PREPARE, [self.handle, await self.before(sql)])
            await sql.send(*pending, prepare)
            if prepare.row[0]:
                await self.after(sql)
                self._prepared = prepare.row[0]
                return True
        except Exception:
            if start.is_done:
                await self._undo(sql)
            raise
        log.debug("the handler commits, but has changed nothing")
        await self._undo(sql)
        return False

    async def commit_prepared(
        self, sql: Statements, savepoints: Iterable[str] = (), sets_savepoint: bool = False
    ) -> None:
        assert self._prepared
        state, self._prepared = self._prepared, None
        chain = self._chain(savepoints, Statement(_RESUME, [self.handle, state]), sets_savepoint)
        self.confinement.has_committed = True
        try:
            await sql.send(*chain)
        except Exception as error:
            self._stop(error)
            raise
        finally:
            if chain[0].is_done:
                self._confirm((json.loads(state)["result"] or {}).get("written"))

    def run_hooks(self) -> None:
        """Call this if the write fails, because the rollback has dropped the application's own list."""
        for hook in self.hooks:
            try:
                with untagged():
                    hook()
            except Exception:
                log.exception("an after-commit hook of a failed write has failed too")

    def _is_real(self, is_block: bool) -> bool:
        self.confinement.raise_failure()
        self.confinement.require_open(is_idle=False)
        if self.mode == "forbidden" and not is_block and self.is_own_call():
            self.confinement.fail(commit_forbidden())
            self.confinement.raise_failure()
        if self.mode != "real" or not self.is_own_call() or (is_block and not self.has_own_blocks):
            log.debug("the handler's commit only sets a savepoint")
            return False
        return True

    async def _commit_at_once(self, sql: Statements, savepoints: Iterable[str]) -> bool:
        checks = [savepoint(_SAVEPOINT), self._take_role(), Statement(_PREPARE_AND_KEEP, [self.handle])]
        chain = self._chain(savepoints, Statement(_RESUME_KEPT, [self.handle]), sets_savepoint=True)
        had_committed, self.confinement.has_committed = self.confinement.has_committed, True
        try:
            await sql.send(*checks, *chain)
        except Exception as error:
            if not any(each.has_failed for each in checks):
                self._stop(error)
                raise
            self.confinement.has_committed = had_committed
            if checks[0].is_done:
                await self._undo(sql)
            if getattr(getattr(error, "orig", error), "sqlstate", None) != _DIVISION_BY_ZERO:
                raise
        else:
            return True
        finally:
            if chain[0].is_done:
                self._confirm(checks[-1].json)

        # A deferred trigger of the application can raise the same error, and then does so again.
        self.confinement.has_likely_change = False
        return await self.commit(sql, savepoints, is_pipelined=False)

    def _chain(self, savepoints: Iterable[str], resume: Statement, sets_savepoint: bool) -> list[Statement]:
        log.debug("the handler commits")
        # This keeps the connection, also behind a pooler, and the driver's state of its transaction.
        commit = Statement("COMMIT AND CHAIN")
        return [commit, *map(savepoint, savepoints), self._take_role(), resume, *self.opening(sets_savepoint)]

    def _take_role(self) -> Statement:
        return Statement(_TAKE_ROLE.format("'none'" if self.role == "none" else literal(self.role)))

    def _confirm(self, written: Any) -> None:
        self.is_confirmed, self.written = True, written or {}
        self.confinement.has_likely_change = False

    def _stop(self, error: Exception) -> None:
        self.confinement.fail(error)
        self.confinement.ended = True  # No write would be admitted in the next transaction.

    async def _undo(self, sql: Statements) -> None:
        await sql.send(Statement(f"ROLLBACK TO {_SAVEPOINT}"), Statement(f"RELEASE {_SAVEPOINT}"))
