"""Rejects stale, out-of-scope and unapproved writes to a service on PostgreSQL, and replays retries.

The decorators are in `ringfence.guard.fastapi`, `.starlette` and `.django`. See docs/guides/guard-python.md.
"""

from ._guard import Guard
from ._messages import Request, Response, version_headers
from ._migrations import migrate
from ._rejection import Rejection
from ._route import DISCOVERY_PATH, Route
from ._write import Write

__all__ = [
    "DISCOVERY_PATH",
    "Guard",
    "Rejection",
    "Request",
    "Response",
    "Route",
    "Write",
    "migrate",
    "version_headers",
]
