"""Keeps a cache from giving an agent the response to a person's read, or an old one of its own."""

from typing import Any

from .._common.messages import POSITION_HEADER

_VARY = ("Ringfence-Read", "Want-Ringfence-Read-Position")
_LIFETIMES = ("expires", "x-accel-expires", "surrogate-control", "cdn-cache-control")


def limit_caching(headers: Any) -> None:
    """Change the response headers of a read for which an agent gets a position or an ETag.

    A person's response has neither, so an agent would take it for as new as its other reads.
    """
    lines = headers.getlist("vary") if hasattr(headers, "getlist") else [headers.get("vary", "")]
    names = [name for line in lines for name in map(str.strip, line.split(",")) if name]
    if "*" not in names:
        known = {name.lower() for name in names}
        # nginx before 1.23 reads only the last line.
        headers["Vary"] = ", ".join([*names, *(name for name in _VARY if name.lower() not in known)])

    # Otherwise the read after a 412 could be the old one, and the agent would never finish.
    if POSITION_HEADER in headers or "ringfence-version" in headers:
        headers["Cache-Control"] = "no-store, no-transform"
        for name in _LIFETIMES:
            if name in headers:
                del headers[name]
