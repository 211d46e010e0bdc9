"""Decides which statements get the comment that tags them as an agent's.

The database rejects a tagged change of a protected row unless its transaction has an admitted write. A wrong
tag therefore causes an error, and never moves a statement to another transaction.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from ...errors import ConfigurationError

COMMENT = "/*ringfence:agent*/ "
REMEDY = "write through the connection or session that the guard uses, or after the commit"

_CONSTRAINT = "ringfence_agent"
_LOCK_NOT_AVAILABLE = "55P03"
# A WebSocket can send any number.
_MAX_STATEMENTS = 1000


@dataclass(eq=False)
class RequestTag:
    """The state of one request. A task that outlives the request keeps a copy of its context."""

    is_agents: bool = False
    """This can become true late, once the request has been authenticated."""
    has_responded: bool = False
    has_ended: bool = False
    """Whether the request's guarded write has committed, or the request has ended."""
    has_rejected_change: bool = False
    """Whether the database has rejected a tagged statement."""
    statements: set[str] = field(default_factory=set)
    """The tagged statements, which show whether a direct read has read every table of its resource."""

    def applies(self) -> bool:
        return self.applies_to_cleanup() and not self.has_responded

    def applies_to_cleanup(self) -> bool:
        return self.is_agents and not self.has_ended


@dataclass(eq=False)
class Watch:
    """One run of a guarded handler. `connection` is the driver's connection that the guard uses."""

    connection: object
    is_own_database: Callable[[str], bool]
    fail: Callable[[Exception], None]
    """Fails the write with an error, even if the handler catches it."""
    has_ended: bool = False
    releases_tasks: bool = False
    """Whether the tasks that the handler has started count as work after its commit."""
    checked_tables: set[str] = field(default_factory=set)


_IS_TAGGED: ContextVar[Callable[[], bool]] = ContextVar("ringfence_is_tagged", default=lambda: False)
_REQUEST: ContextVar[RequestTag | None] = ContextVar("ringfence_request_tag", default=None)
_WATCH: ContextVar[Watch | None] = ContextVar("ringfence_watch", default=None)


def is_tagged() -> bool:
    return _IS_TAGGED.get()()


def request_tag() -> RequestTag | None:
    return _REQUEST.get()


def note_statement(text: str | bytes) -> None:
    if (tag := _REQUEST.get()) and len(tag.statements) < _MAX_STATEMENTS:
        tag.statements.add(text.decode(errors="replace") if isinstance(text, bytes) else text)


def current_watch() -> Watch | None:
    watch = _WATCH.get()
    return watch if watch and not watch.has_ended else None


@contextmanager
def _setting(variable: ContextVar[Any], value: object) -> Iterator[None]:
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)


@contextmanager
def in_request(tag: RequestTag) -> Iterator[None]:
    with _setting(_REQUEST, tag), _setting(_IS_TAGGED, tag.applies):
        yield


def tag_cleanup() -> None:
    """Tag the rest of this task even after the response, because a dependency may still commit."""
    if tag := _REQUEST.get():
        _IS_TAGGED.set(tag.applies_to_cleanup)


@contextmanager
def untagged() -> Iterator[None]:
    """For the hooks that run after a commit."""
    with _setting(_IS_TAGGED, lambda: False), unwatched():
        yield


def unwatched() -> AbstractContextManager[None]:
    return _setting(_WATCH, None)


@contextmanager
def watching(watch: Watch) -> Iterator[None]:
    """Tag the statements of a handler, even if no adapter has seen its request."""
    is_request_tagged = _IS_TAGGED.get()

    def applies() -> bool:
        return not watch.has_ended or (not watch.releases_tasks and is_request_tagged())

    try:
        with _setting(_WATCH, watch), _setting(_IS_TAGGED, applies):
            yield
    finally:
        watch.has_ended = True


@contextmanager
def tagging_tasks() -> Iterator[Callable[[], None]]:
    """Keep tagging the tasks that the block starts, even after their request. Yields the way to stop that."""
    is_request_tagged, is_held = _IS_TAGGED.get(), True

    def release() -> None:
        nonlocal is_held
        is_held = False

    with _setting(_IS_TAGGED, lambda: is_held or is_request_tagged()):
        yield release


def note_error(connection: object, error: Any) -> None:
    """Fail the current write if the error of a driver shows that its handler has gone past the guard."""
    details = getattr(error, "diag", error)
    is_rejected_change = getattr(details, "constraint_name", None) == _CONSTRAINT
    if is_rejected_change and (tag := _REQUEST.get()):
        tag.has_rejected_change = True
    if not (watch := current_watch()):
        return

    if is_rejected_change:
        problem = str(error).partition("\n")[0]
    elif _has_timed_out(details) and _session_of(connection) is not _session_of(watch.connection):
        problem = (
            "the handler waited for a lock through a second connection, probably for one of its own write; "
            + REMEDY
        )
    else:
        return
    failure = ConfigurationError(problem)
    failure.__cause__ = error
    watch.fail(failure)


def _has_timed_out(details: Any) -> bool:
    """`NOWAIT` has the same SQLSTATE, and messages are translated."""
    routine = getattr(details, "source_function", None) or getattr(details, "server_source_function", None)
    return getattr(details, "sqlstate", None) == _LOCK_NOT_AVAILABLE and routine == "ProcessInterrupts"


def _session_of(connection: object) -> object:
    return getattr(connection, "pgconn", connection)  # A tracing library may have wrapped the connection.
