"""Keeps all of a write's `Ringfence-` headers within the 8 KiB that servers and proxies usually allow.

The grant and the statement are signed, so only the read positions can give way.
"""

from typing import Any

from .position_header import epoch_of
from .responses import READ_POSITION

MAX_BYTES = 8192
# Beside many open transactions, only a version resolves a conflict, so the latest are dropped last.
_KEPT_VERSIONS = 4


def fit_headers(headers: Any) -> None:
    if isinstance(text := headers.get(READ_POSITION), str):
        own = [(name, value) for name, value in headers.items() if name.lower().startswith("ringfence-")]
        if (excess := sum(len(name) + len(value) + 4 for name, value in own) - MAX_BYTES) > 0:
            headers[READ_POSITION] = shorten(text, len(text) - excess)


def shorten(text: str, room: int) -> str:
    """Drop versions and then the oldest direct reads. Either can add a conflict, but never hide one."""
    items = [item.strip() for item in text.split(",")]
    general = [item for item in items if "=" not in item]

    def drop(*prefixes: str) -> None:
        if len(",".join(items)) > room:
            items[:] = [item for item in items if not item.startswith(prefixes)]

    # Two versions of a resource void each other, so they go together.
    for item in [item for item in items if ";" in item][:-_KEPT_VERSIONS]:
        drop(item.partition(";")[0] + ";")
    for item in [item for item in items if "=" in item and ";" not in item]:
        name, _, position = item.partition("=")
        # The resource then gets a general position, which must not be newer.
        if any(epoch_of(each) == epoch_of(position) and each <= position for each in general):
            drop(item, name + ";")
    return ",".join(items)
