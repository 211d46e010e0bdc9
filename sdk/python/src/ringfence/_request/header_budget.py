"""Keeps all of a write's `Ringfence-` headers within the 8 KiB that servers and proxies usually allow.

The grant and the statement are signed, so only the read positions can give way.
"""

from collections.abc import Sequence
from typing import Any, NoReturn

from .._lease.invocation_context import refuse_mistake
from .position_header import CHECKED, MAX_DIRECT_READS, epoch_of, is_body_item
from .responses import READ_POSITION

MAX_BYTES = 8192
# Beside many open transactions, only a version resolves a conflict, so the latest are dropped last.
_KEPT_VERSIONS = 4


def fit_headers(headers: Any) -> None:
    if isinstance(text := headers.get(READ_POSITION), str):
        own = [(name, value) for name, value in headers.items() if name.lower().startswith("ringfence-")]
        if (excess := sum(len(name) + len(value) + 4 for name, value in own) - MAX_BYTES) > 0:
            if (shortened := shorten(text, len(text) - excess)) is None:
                refuse_excess_reads()
            headers[READ_POSITION] = shortened


def refuse_excess_reads() -> NoReturn:
    refuse_mistake(
        "a write was not sent, because its function of `retry_on_conflict` has read more resources directly "
        f"than the write can name, which is {MAX_DIRECT_READS}, or fewer with long IDs; read them with a list"
    )


def shorten(text: str, room: int) -> str | None:
    """Drop versions and then the oldest direct reads. Either can add a conflict, but never hide one.

    Return `None` if the direct reads do not fit, and the guard must check them all.
    """
    items = [item.strip() for item in text.split(",")]
    general = [item for item in items if "=" not in item]
    versions = [item for item in items if ";" in item and not is_body_item(item)]

    def drop(*prefixes: str, among: Sequence[str] = items) -> None:
        if len(",".join(items)) > room:
            items[:] = [item for item in items if not (item.startswith(prefixes) and item in among)]

    # Two versions of a resource void each other, so they go together.
    for item in versions if CHECKED in items else versions[:-_KEPT_VERSIONS]:
        drop(item.partition(";")[0] + ";", among=versions)
    if CHECKED in items:
        return ",".join(items) if len(",".join(items)) <= room else None

    for item in [item for item in items if "=" in item and ";" not in item]:
        name, _, position = item.partition("=")
        # The resource then gets a general position, which must not be newer.
        if any(epoch_of(each) == epoch_of(position) and each <= position for each in general):
            drop(item, name + ";")
    return ",".join(items)
