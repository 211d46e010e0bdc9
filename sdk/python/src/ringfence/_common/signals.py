"""Keeps signal handlers out of the connection pool.

A `KeyboardInterrupt` can leave one of httpcore's locks held, which deadlocks every later request. Python
raises it only in the main thread, so that thread hands its requests to a worker. `SimpleQueue` is safe to
interrupt, unlike `concurrent.futures`.
"""

import os
import threading
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any, TypeVar, cast

from .green import has_green_threads

T = TypeVar("T")

_idle: list[SimpleQueue[Any]] = []
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_idle.clear)


def shielded(function: Callable[[], T]) -> T:
    """Call a function. If a signal interrupts the caller, the function finishes in the background."""
    # A native `SimpleQueue` would block all green threads, including the worker.
    if has_green_threads() or threading.current_thread() is not threading.main_thread():
        return function()
    if _idle:
        inbox = _idle.pop()
    else:
        inbox = SimpleQueue()
        try:
            threading.Thread(target=_work, args=(inbox,), name="ringfence-requests", daemon=True).start()
        except RuntimeError:
            if threading.main_thread().is_alive():
                raise
            return function()  # An `atexit` handler cannot start threads.
    outbox: SimpleQueue[tuple[Any, Exception | None]] = SimpleQueue()
    inbox.put((function, outbox))
    result, error = outbox.get()
    if error:
        raise error
    return cast(T, result)


def _work(inbox: SimpleQueue[Any]) -> None:
    while True:
        _serve(inbox, *inbox.get())


def _serve(inbox: SimpleQueue[Any], function: Callable[[], Any], outbox: SimpleQueue[Any]) -> None:
    result = error = None
    try:
        result = function()
    except Exception as raised:
        error = raised
    _idle.append(inbox)
    outbox.put((result, error))
