"""Detects a run-once call or a gateway write that would wait for the run-once function that makes it."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from .._common.io import has_running_loop
from .._common.log import warn_once
from .._common.types import Json
from .._lease.lease import LeaseState
from .._transport.operations import error_about
from .._transport.session import Session
from ..errors import Conflict
from .responses import field_of

_ADVICE = "call the two functions in turn, or give them different resources"


@dataclass
class _Caller:
    operation: Json
    lease: LeaseState
    thread: int
    task: object
    is_running: bool = True

    @property
    def is_current(self) -> bool:
        """Whether the function itself is executing, and not a task or thread that it has started."""
        return self.thread == threading.get_ident() and self.task in (None, _current_task())


_CALLERS: ContextVar[tuple[_Caller, ...]] = ContextVar("ringfence_callers", default=())


def _current_task() -> object:
    return asyncio.current_task() if has_running_loop() else None


@contextmanager
def enclosing(operation: Json, lease: LeaseState) -> Iterator[None]:
    """Treat the calls in the block as made by the function of this operation."""
    caller = _Caller(operation, lease, threading.get_ident(), _current_task())
    token = _CALLERS.set((*(each for each in _CALLERS.get() if each.is_running), caller))
    try:
        yield
    finally:
        caller.is_running = False
        _CALLERS.reset(token)


def check_not_nested(session: Session, operation: Json) -> None:
    """Raise if an enclosing function holds the resource for which this call is about to wait."""
    for caller in _CALLERS.get():
        is_same_cluster = not set(session.nodes.urls).isdisjoint(caller.lease.run.creator.nodes.urls)
        is_same_tenant = is_same_cluster and caller.operation["tenant"] == operation["tenant"]
        if not (caller.is_running and is_same_tenant and caller.lease.covers(operation["resource"])):
            continue

        holder = f"the enclosing run-once function for {caller.operation['action']!r}"
        if caller.is_current:
            message = f"needs {operation['resource']}, which {holder} holds; {_ADVICE}"
            raise error_about(operation, Conflict, message, "already_held")
        # A task or thread that the function does not wait for gets its turn afterwards.
        warn_once(f"a run-once call waits for {holder}; if that function also waits for the call, {_ADVICE}")


def is_blocked_by_caller(response: Any) -> bool:
    """Warn if an enclosing function blocks a gateway write. Return whether no wait can end that."""
    conflicts = field_of(response, "conflicts")
    leases = [each.get("lease") for each in conflicts] if isinstance(conflicts, list) else []
    for caller in _CALLERS.get():
        is_blocker = (
            field_of(response, "operation") == caller.operation["id"] or caller.lease.hold.id in leases
        )
        if caller.is_running and is_blocker:
            warn_once(
                f"the run-once function for {caller.operation['action']!r} blocks its own gateway write; "
                "that write is already an operation, so send it outside the run-once function"
            )
            return caller.is_current
    return False
