"""Combines the verdict on a response with the sends that the caller's transport has made."""

from typing import Any, Literal

from .._keys.write_keys import Earlier
from .redirects import trace_of
from .verdict import verdict_of

_EARLIER_SEND = "_ringfence_has_earlier_send"


def evidence_in(response: Any) -> Literal["done", "rejected", "spent"] | None:
    """Return whether a write is `done` or `rejected` or its key is `spent`, or `None` if that is unknown."""
    earlier = earlier_send_of(response)
    verdict = verdict_of(response, earlier)
    # The cluster has not counted the earlier send, so it would apply the rejection to that too.
    if verdict.evidence == "unknown" or (earlier == "lost" and not verdict.is_stored):
        return None
    return verdict.evidence


def note_earlier_send(response: Any, has_earlier_send: bool) -> None:
    """Annotate a response whose request the SDK has followed through every send."""
    setattr(response, _EARLIER_SEND, has_earlier_send)


def earlier_send_of(response: Any) -> Earlier:
    if hasattr(response, _EARLIER_SEND):
        return "lost" if getattr(response, _EARLIER_SEND) else "none"
    if trace := trace_of(response.request):
        return "lost" if trace.sends > len(response.history) + 1 else "unseen"
    retries = getattr(getattr(response, "raw", None), "retries", None)
    return "lost" if retries and retries.history else "unseen"
