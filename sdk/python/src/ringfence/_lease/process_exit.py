"""Ends leases uncleanly when the process ends without unwinding: on SIGTERM, and in daemon threads at exit.

The SIGTERM handler stands in for the default action, so it raises no exception and runs none of the
application's code. Runs are left active, because other processes may use their credentials.
"""

import atexit
import os
import signal
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from .._common.dual import block
from .._common.green import native
from .._common.time import now
from .._transport.session import SEND_TIMEOUT_S, Call, Nodes, Session
from .children import may_have_live_children
from .hold import Hold


@dataclass
class Release:
    session: Session
    call: Call | None
    """`None` lets the lease expire."""
    at_exit: bool
    is_waiting: bool = False
    """Whether the program has not got the lease yet, so that no work has begun under it."""


_releases: weakref.WeakKeyDictionary[Hold, Release] = weakref.WeakKeyDictionary()
_installed = _terminating = False
_forking = threading.local()


def handle_sigterm() -> None:
    """Install the handler, at most once, if SIGTERM has its default action and this is the main thread."""
    global _installed
    if not _installed and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        with suppress(ValueError):
            signal.signal(signal.SIGTERM, _terminate)
            _installed = True


def track(hold: Hold, release: Release) -> None:
    handle_sigterm()
    _releases[hold] = release
    while _terminating:
        time.sleep(1)


def untrack(hold: Hold) -> None:
    _releases.pop(hold, None)


def _terminate(number: int, _: object) -> None:
    global _terminating
    if signal.getsignal(signal.SIGTERM) is not _terminate:
        return  # The application's handler has called its predecessor.
    try:
        _terminating = True
        signal.signal(number, signal.SIG_DFL)
        if releases := _abandon(is_normal_exit=False):
            # The interrupted code may hold any lock, and may be the hub of gevent, which cannot do I/O.
            done = native("allocate_lock")()
            done.acquire()
            native("start_new_thread")(_send, (releases, done.release))
            done.acquire(timeout=SEND_TIMEOUT_S)
    finally:
        signal.raise_signal(number)
        # The default action does not apply to the first process of a container.
        os._exit(128 + number)


def _abandon(is_normal_exit: bool) -> list[tuple[Session, Call]]:
    """Make the leases unusable, and return the calls that end them."""
    abandoned = []
    for reference in _releases.keyrefs():
        hold = reference()
        if not hold or not (release := _releases.get(hold)):
            continue
        is_handed_on = not release.at_exit and (is_normal_exit or release.session.nodes.closed)
        if not is_handed_on and hold.abandon():
            abandoned.append(release)

    # A child survives this process, and would write beside the next holder.
    if abandoned and may_have_live_children():
        abandoned = [release for release in abandoned if release.is_waiting]
    return [(release.session, release.call) for release in abandoned if release.call]


def _send(calls: list[tuple[Session, Call]], on_done: Callable[[], None] = lambda: None) -> None:
    deadline = now() + SEND_TIMEOUT_S
    detached: dict[Nodes, Nodes] = {}
    for session, call in calls:
        if session.nodes not in detached:
            detached[session.nodes] = session.nodes.detached()
        nodes = detached[session.nodes]
        nodes.timeout_s = deadline - now()
        if nodes.timeout_s > 0:
            block(Session(nodes, session.credential, blocking=True).clean_up(call))
    on_done()
    for nodes in detached.values():
        block(nodes.disconnect(blocking=True))


def _before_fork() -> None:
    # Python discards a signal that reaches a Python handler just after a fork, as from `terminate()`.
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM]) if _installed else None


def _after_fork() -> None:
    if (mask := getattr(_forking, "mask", None)) is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _in_child() -> None:
    global _installed, _terminating
    _installed = _terminating = False
    _releases.clear()
    try:
        if signal.getsignal(signal.SIGTERM) is _terminate:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
    finally:
        _after_fork()


atexit.register(lambda: _send(_abandon(is_normal_exit=True)))
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_in_child)
