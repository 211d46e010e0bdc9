"""What the guard keeps during a whole request, because dependencies and middleware also use its sessions."""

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


@contextmanager
def tracking_request(has_grant: bool) -> Iterator[None]:
    """Enter this as early in a request as possible. An inner block joins the outer one."""
    if current_request():
        yield
        return

    if "sqlalchemy.orm" in sys.modules:
        from .sqlalchemy_sessions import track_sessions

        track_sessions()

    state = RequestState(has_grant)
    _STATE.set(state)
    try:
        with state.cleanup:
            yield
    finally:
        state.has_ended = True
