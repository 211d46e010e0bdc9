"""Fails a write whose statement the guard has stopped, even if the handler catches the error.

The check of the scope and the short lock timeout cause errors that the handler was not written for. Its own
response would hide the remedy, or report a success that the guard would store for the key.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

import psycopg

from ..._common.log import guard_log as log
from .confinement import Confinement
from .drivers import observing_errors, raised_rejection

_LOCK_NOT_AVAILABLE = "55P03"
# Deadlock and serialization failure.
_CONFLICT_STATES = ("40P01", "40001")
# `NOWAIT` has the same SQLSTATE, and messages are translated. These functions of the server report a lock
# timeout, and the `RAISE` in `ringfence.yield_to_people`.
_YIELDING_ROUTINES = ("ProcessInterrupts", "exec_stmt_raise")

_WRITE: ContextVar[object] = ContextVar("ringfence_write")


def current_write() -> Any:
    """Return the innermost write of this context. A thread of a handler may lack the context."""
    return _WRITE.get(None)


def is_in_write() -> bool:
    return current_write() is not None


@contextmanager
def owning_rejections(write: object) -> Iterator[None]:
    """Keep a nested write's rejections from the enclosing write, whose handler gets them as a response."""
    token = _WRITE.set(write)
    try:
        yield
    finally:
        _WRITE.reset(token)


@contextmanager
def raising_caught_errors(
    connection: object, confinement: Confinement, with_lock_conflicts: bool
) -> Iterator[None]:
    """Replace the block's result or error with the first such error on the driver's `connection`, if any."""
    write = _WRITE.get()

    def note(error: Exception) -> None:
        # A thread of the handler may lack its context.
        is_own_rejection = _WRITE.get(write) is write and raised_rejection(error) is not None
        # After its commit, a handler waits for locks as it does for a person.
        is_conflict = with_lock_conflicts and not confinement.has_committed and _is_conflict(error)
        if is_own_rejection or is_conflict:
            log.debug("the write will fail with SQLSTATE %s, whatever its handler returns", _state_of(error))
            confinement.fail(error)

    try:
        with observing_errors(connection, note):
            yield
    except Exception:
        if not confinement.failure:
            raise
    confinement.raise_failure()


def _state_of(error: Exception) -> str | None:
    return getattr(error, "sqlstate", None)


def _is_conflict(error: Any) -> bool:
    state = _state_of(error)
    if state != _LOCK_NOT_AVAILABLE:
        return state in _CONFLICT_STATES
    routine = error.diag.source_function if isinstance(error, psycopg.Error) else error.server_source_function
    return routine in _YIELDING_ROUTINES
