"""Reports whether requests is still sending a request.

An `auth=` learns nothing of a send that fails, and a prepared request can be sent by any session. So the
methods of `Session` are wrapped on the class. The wrappers only note that a call has begun and ended.
"""

import functools
import sys
import threading
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

_METHODS = ("request", "prepare_request", "send")
_WATCHED = "_ringfence_is_watched"


@dataclass
class _Call:
    """An outermost call of a session, which includes its hooks and redirects."""

    thread: int
    has_ended: bool = False


_CALL: ContextVar[_Call | None] = ContextVar("ringfence_session_call", default=None)


def _current_call() -> _Call | None:
    call = _CALL.get()
    # A thread that a hook starts can have a copy of its context.
    return call if call and not call.has_ended and call.thread == threading.get_ident() else None


def _watched(plain: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(plain)
    def method(*args: Any, **options: Any) -> Any:
        if _current_call():
            return plain(*args, **options)

        call = _Call(threading.get_ident())
        try:
            _CALL.set(call)
            return plain(*args, **options)
        finally:
            call.has_ended = True

    setattr(method, _WATCHED, True)
    return method


def watch_sessions() -> None:
    """Call this before each request, because a mock or an instrumentation can have restored a method."""
    if sessions := sys.modules.get("requests.sessions"):
        for name in _METHODS:
            if not hasattr(plain := getattr(sessions.Session, name), _WATCHED):
                setattr(sessions.Session, name, _watched(plain))


def is_in_session() -> bool:
    return _current_call() is not None


def watch_send() -> Callable[[], bool]:
    """Return a function that reports whether the send that is now executing has ended."""
    call = _current_call() or _Call(threading.get_ident())
    # The thread that sends can only ask afterwards, or from a hook that has the response.
    return lambda: call.has_ended or call.thread == threading.get_ident()
