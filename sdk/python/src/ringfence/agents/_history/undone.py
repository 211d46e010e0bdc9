"""Converts unapplied calls to the form in which a job stores them. This module does no I/O."""

from collections.abc import Callable, Sequence

from ..._common.types import Json, present
from .._common.calls import MAX_REASON_BYTES, UnappliedCall, shorten

MAX_CALLS = 100
MAX_TOOL_BYTES = 256
MAX_ARGUMENTS_BYTES = 1000


def undone_work(calls: Sequence[UnappliedCall], is_private: Callable[[UnappliedCall], bool]) -> Json:
    """Return the fields for the request that finishes a job. A private call goes without its arguments."""
    if not calls:
        return {}

    # If not all calls fit, those that a later write may have replaced matter least.
    first = sorted(calls, key=_is_written_later)[:MAX_CALLS]
    return {
        "unapplied_calls": [_stored(call, is_private(call)) for call in first],
        "unapplied_count": sum(not _is_written_later(call) for call in calls),
    }


def _is_written_later(call: UnappliedCall) -> bool:
    """A write of another tool does not count: renaming a product does not replace its denied deletion."""
    return any(write.tool == call.tool for write in call.later_writes)


def _stored(call: UnappliedCall, is_private: bool) -> Json:
    return present(
        tool=_fit(call.tool, MAX_TOOL_BYTES),
        arguments="" if is_private else _fit(call.arguments, MAX_ARGUMENTS_BYTES),
        state=call.state,
        reason=call.reason and _fit(call.reason, MAX_REASON_BYTES),
        is_written_later=_is_written_later(call) or None,
    )


def _fit(text: str, limit_bytes: int) -> str:
    """Unlike for `shorten`, the limit includes the ellipsis."""
    is_too_long = len(text.encode(errors="replace")) > limit_bytes
    return shorten(text, limit_bytes - len("…".encode()) if is_too_long else limit_bytes)
