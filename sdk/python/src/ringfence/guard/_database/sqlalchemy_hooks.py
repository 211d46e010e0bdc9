"""Calls a session's commit listeners for an agent's write, and not for the guard's savepoints and records."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from typing import Any, Literal

from sqlalchemy.orm import Session

from ..._common.log import guard_log as log
from .._common.overrides import overridden, require_names
from .request_state import current_request

# The attribute of a session with its `CommitHooks`.
_HOOKS = "x_ringfence_hooks"
_HAS_WRITTEN = "SELECT txid_current_if_assigned() IS NOT NULL"

Phase = Literal["guard", "handler", "committed", "rejected"]
"""Whose statements are running, or how the write has ended. A replay and a preview count as rejected."""


def require_patchable_hooks(session: Session) -> None:
    require_names("SQLAlchemy", session.dispatch, "before_commit", "after_commit")
    require_names("SQLAlchemy", session.dispatch.after_commit, "for_modify")


class _HeldListeners:
    def __init__(self, listeners: Any, is_due: Callable[[], bool]) -> None:
        self.listeners = listeners
        self._is_due = is_due

    def __call__(self, session: Session) -> None:
        if self._is_due():
            self.listeners(session)
        else:
            log.debug("skipping the `%s` listeners, because no write commits here", self.listeners.name)

    def __getattr__(self, name: str) -> object:
        return getattr(self.listeners, name)


class CommitHooks:
    def __init__(self, session: Session, has_write: Callable[[], bool]) -> None:
        require_patchable_hooks(session)
        self.phase: Phase = "guard"
        self.cleanup = ExitStack()
        self._session, self._has_write = session, has_write
        self._has_prepared = self._has_announced = False

        # The handler may add a listener, which must go into this session's own collection.
        dispatch: Any = session.dispatch
        self._before = _HeldListeners(dispatch.before_commit.for_modify(dispatch), self._is_before_due)
        self._after = _HeldListeners(dispatch.after_commit.for_modify(dispatch), self._is_after_due)
        dispatch.before_commit, dispatch.after_commit = self._before, self._after
        vars(session)[_HOOKS] = self

    def release(self) -> None:
        if hooks_of(self._session) is self:
            self.cleanup.close()
            dispatch: Any = self._session.dispatch
            dispatch.before_commit, dispatch.after_commit = self._before.listeners, self._after.listeners
            del vars(self._session)[_HOOKS]

    def prepare(self) -> None:
        """Call `before_commit` for a handler's commit, while the listeners can still see its objects."""
        self._has_prepared, self._has_announced = True, False
        with self._as_outermost():
            self._before.listeners(self._session)

    def announce(self) -> None:
        """Call `after_commit` for a handler's real commit."""
        self._has_announced = True
        with self._as_outermost():
            self._after.listeners(self._session)

    def _as_outermost(self) -> AbstractContextManager[None]:
        """A listener may ignore savepoints, and for a person this would not be one."""
        outermost = {"in_nested_transaction": lambda: False, "get_nested_transaction": lambda: None}
        return overridden(self._session, **outermost)

    def _is_before_due(self) -> bool:
        is_savepoint = self._session.in_nested_transaction()
        if self.phase == "guard":
            return self._has_write() and not is_savepoint and not self._has_prepared
        if self.phase == "committed" and not is_savepoint:
            return self._has_later_work()
        return self.phase != "rejected"

    def _is_after_due(self) -> bool:
        is_savepoint = self._session.in_nested_transaction()
        if self.phase != "committed":
            is_due = self._has_write() and not self._has_announced
            return self.phase != "rejected" and is_due and not is_savepoint

        # The guard's commit has taken the place of the application's next one, unless that had more work.
        if not is_savepoint:
            self.release()
        return is_savepoint

    def _has_later_work(self) -> bool:
        if is_due := has_work(self._session):
            self.release()
        return is_due


def has_changes(session: Session) -> bool:
    return bool(session.new or session.dirty or session.deleted)


def has_work(session: Session) -> bool:
    """Return whether a commit of the session would change anything."""
    if has_changes(session):
        return True
    is_connected = getattr(session.get_transaction(), "_connections", True)
    return bool(is_connected and session.connection().exec_driver_sql(_HAS_WRITTEN).scalar())


def hooks_of(db: object) -> CommitHooks | None:
    return getattr(db, _HOOKS, None)


@contextmanager
def in_phase(db: object, phase: Phase) -> Iterator[None]:
    with overridden(hooks, phase=phase) if (hooks := hooks_of(db)) else nullcontext():
        yield


@contextmanager
def holding_hooks(session: Session, has_write: Callable[[], bool], commits: bool) -> Iterator[None]:
    """If the guard `commits`, hold them until the request ends, because a dependency may commit as well."""
    if earlier := hooks_of(session):
        if earlier.phase == "handler":  # The enclosing write decides.
            yield
            return
        earlier.release()

    hooks = CommitHooks(session, has_write)
    try:
        yield
    finally:
        hooks.phase = "committed" if has_write() else "rejected"
        if commits and (request := current_request()):
            request.cleanup.callback(hooks.release)
        else:
            hooks.release()
