"""Resets inherited state in a forked child, which must not use its parent's sockets, locks or leases."""

import os
import weakref
from typing import Protocol


class Inherited(Protocol):
    def after_fork(self) -> None: ...


_objects: weakref.WeakSet[Inherited] = weakref.WeakSet()
register = _objects.add


def _reset() -> None:
    for each in list(_objects):
        each.after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset)
