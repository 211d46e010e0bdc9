"""What the guard keeps during a whole request, because dependencies and middleware also use its sessions."""

import functools
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from typing import Any
from weakref import WeakSet


class RequestState:
    def __init__(self, has_grant: bool) -> None:
        self.has_grant = has_grant
        self.has_ended = False
        self.cleanup = ExitStack()
        self.sessions: WeakSet[Any] = WeakSet()
        """SQLAlchemy's sessions that have begun a transaction. No other can have a pending change."""
        self.committed_sessions: WeakSet[Any] = WeakSet()
        """Those in which the application has committed."""


_STATE: ContextVar[RequestState | None] = ContextVar("ringfence_request", default=None)


def current_request() -> RequestState | None:
    # A task that outlives the request keeps a copy of its context.
    state = _STATE.get()
    return state if state and not state.has_ended else None


@functools.cache
def _track_sessions() -> None:
    from sqlalchemy import event
    from sqlalchemy.orm import Session

    def note(session: Session, _transaction: object) -> None:
        if request := current_request():
            request.sessions.add(session)

    def note_commit(session: Session) -> None:
        if (request := current_request()) and not session.in_nested_transaction():
            request.committed_sessions.add(session)

    event.listen(Session, "after_transaction_create", note)
    event.listen(Session, "after_commit", note_commit)


@contextmanager
def tracking_request(has_grant: bool) -> Iterator[None]:
    """Enter this as early in a request as possible. An inner block joins the outer one."""
    if current_request():
        yield
        return

    if "sqlalchemy.orm" in sys.modules:
        _track_sessions()

    state = RequestState(has_grant)
    _STATE.set(state)
    try:
        with state.cleanup:
            yield
    finally:
        state.has_ended = True
