"""gevent and eventlet, which replace threads and sockets, possibly after this package is imported."""

import _thread
import sys
from typing import Any

from ..errors import ConfigurationError


def _by_gevent(name: str) -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return bool(monkey and monkey.is_module_patched(name))


def _by_eventlet(name: str) -> bool:
    patcher = sys.modules.get("eventlet.patcher")
    return bool(patcher and patcher.is_monkey_patched(name))


def has_green_threads() -> bool:
    return _by_gevent("threading") or _by_eventlet("thread")


def require_consistent_patches() -> None:
    """A gevent socket belongs to one native thread, and a native socket blocks all green threads."""
    if _by_gevent("threading") != _by_gevent("socket") or (
        _by_eventlet("thread") and not _by_eventlet("socket")
    ):
        raise ConfigurationError(
            "gevent or eventlet has patched only one of threads and sockets, so leases cannot be renewed; "
            "patch both, as `patch_all()` and `monkey_patch()` do by default"
        )


def native(name: str) -> Any:
    """Return a member of `_thread` as it was before any patch."""
    if eventlet := sys.modules.get("eventlet.patcher"):
        return getattr(eventlet.original("_thread"), name)
    if gevent := sys.modules.get("gevent.monkey"):
        return gevent.get_original("_thread", name)
    return getattr(_thread, name)
