"""Gives an agent's `async` handler its own session of a `scoped_session`.

A thread-local session is shared by all requests on the event loop. They keep running while the guard's
statements wait in a thread, so a person's handler would commit or roll back in the agent's transaction.
"""

from typing import Any

from fastapi.concurrency import run_in_threadpool
from sqlalchemy.util import ScopedRegistry, ThreadLocalRegistry

from .._common.dual_function import is_in_event_loop
from .._common.rejection import Rejection
from .._database.request_state import RequestState, current_request


class _AgentRegistry:
    """Stands in for the registry of a `scoped_session`. People keep the sessions of `plain`."""

    def __init__(self, plain: Any) -> None:
        self._plain = plain
        self._own: ScopedRegistry[Any] = ScopedRegistry(self._create, current_request)

    def __call__(self) -> Any:
        return self._current()()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._current(), name)

    def _current(self) -> Any:
        request = current_request()
        return self._own if request and request.has_grant and is_in_event_loop() else self._plain

    def _create(self) -> Any:
        request = current_request()
        assert request
        request.cleanup.callback(self._remove, request)
        return self._plain.createfunc()

    def _remove(self, request: RequestState) -> None:
        if session := self._own.registry.pop(request, None):
            session.close()


def isolate_thread_local(scoped: Any) -> None:
    if isinstance(scoped.registry, ThreadLocalRegistry):
        scoped.registry = _AgentRegistry(scoped.registry)


async def session_of(scoped: Any) -> Any:
    """Return the session that an `async` handler of this request gets from `scoped`."""
    plain = scoped.registry
    if isinstance(plain, _AgentRegistry) or await _follows_request(plain):
        return scoped()

    # The startup check has not seen this registry, so a dependency may have loaded rows into its session.
    scoped.registry = _AgentRegistry(plain)
    if plain.has() and (plain().in_transaction() or plain().identity_map):
        raise Rejection("busy", "the service was not ready for an agent's session; retry with the same key")
    return scoped()


async def _follows_request(registry: Any) -> bool:
    """Whether the scope is the same in a thread, as one from a context variable is."""
    if isinstance(registry, ThreadLocalRegistry):
        return False
    try:
        return bool(registry.scopefunc() == await run_in_threadpool(registry.scopefunc))
    except RuntimeError:  # `asyncio.current_task` needs the event loop.
        return False
