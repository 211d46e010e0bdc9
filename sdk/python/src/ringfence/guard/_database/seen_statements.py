"""The statements of a direct read, which show whether it has read every table of its resource."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

_seen: ContextVar[set[str] | None] = ContextVar("ringfence_seen_statements", default=None)


@contextmanager
def seeing_statements(seen: set[str] | None) -> Iterator[None]:
    """Add the text of each statement of this context to `seen`, if there is one."""
    token = _seen.set(seen)
    try:
        yield
    finally:
        _seen.reset(token)


def note_statement(text: str | bytes) -> None:
    if (seen := _seen.get()) is not None:
        seen.add(text.decode(errors="replace") if isinstance(text, bytes) else text)
