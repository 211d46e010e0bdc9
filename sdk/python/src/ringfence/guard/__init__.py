"""Rejects stale, out-of-scope and unapproved writes to a service on PostgreSQL, and replays retries.

The decorators are in `ringfence.guard.fastapi`, `.starlette`, `.django` and `.flask`.
See docs/guides/guard-python.md.
"""

from ._common.messages import Request, Response, version_headers
from ._common.rejection import Rejection
from ._database.migrations import migrate
from ._guard import Guard
from ._route.claim import Claim, ExternalEffect, UnknownEffect
from ._route.operations import Operations
from ._route.route import DISCOVERY_PATH, Route
from ._write.recovery import Reseeded
from ._write.write import Write

__all__ = [
    "DISCOVERY_PATH",
    "Claim",
    "ExternalEffect",
    "Guard",
    "Operations",
    "Rejection",
    "Request",
    "Reseeded",
    "Response",
    "Route",
    "UnknownEffect",
    "Write",
    "migrate",
    "version_headers",
]
