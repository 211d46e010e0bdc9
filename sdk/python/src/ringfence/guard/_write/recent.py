"""Detects a version that was read before the resource's lock, for example by a dependency or middleware.

Such a read can miss only a write that committed after the request arrived. The guard has recorded the version
that this write made, so it can overrule the handler. An older write must not overrule it, because the
application may have reset its table since.
"""

import functools
import time

from ..._common.time import seconds
from .._common.rejection import Json, Rejection
from .._common.spellings import fold
from .._database.commits import Statements
from .._database.statements import call
from .attempt import Attempt

# A record is dated before its commit. The timeout for idle transactions ends the gap after 10 s.
_MAX_COMMIT_DELAY_S = 15
_MAX_KNOWN_COMMITS = 4096
DELETED = 0
"""The version of a resource that was deleted without getting a new one."""


class RecentWrites:
    def __init__(self) -> None:
        self.committed_by = functools.lru_cache(_MAX_KNOWN_COMMITS)(lambda principal, key: time.monotonic())
        """Notes that a write has committed, and returns when this process first knew that."""

    async def missable_version(self, db: Statements, handle: str, attempt: Attempt) -> int | None:
        """Return the resource's version, if the request expects an older one and may have read it too."""
        if not attempt.expected:
            return None
        for write in await _search(
            db, handle, attempt, "replacement", min(attempt.expected.versions, default=0)
        ):
            if self.committed_by(write["principal"], write["key"]) >= attempt.request.received_at:
                return int(write["made"] or DELETED)
        return None

    async def check_other_spellings(
        self, db: Statements, handle: str, attempt: Attempt, version: int
    ) -> None:
        """Ask for a retry if `version` may have been replaced. Only a new read shows if it was."""
        known_at = [
            self.committed_by(write["principal"], write["key"])
            for write in await _search(db, handle, attempt, "spellings", version)
            if fold(write["resource"]) == fold(attempt.resource)
        ]
        if known_at and max(known_at) >= attempt.request.received_at:
            raise Rejection(
                "busy", "the resource may have changed during the request; retry with the same key"
            )


async def _search(db: Statements, handle: str, attempt: Attempt, search: str, version: int) -> list[Json]:
    found = call(
        "recent_writes", handle=handle, search=search, version=version, window_ms=_window_ms(attempt)
    )
    await db.send(found)
    return list(found.json)


def _window_ms(attempt: Attempt) -> int:
    delay_s = _MAX_COMMIT_DELAY_S + seconds("idle_timeout", attempt.route.idle_timeout or 0)
    return round((time.monotonic() - attempt.request.received_at + delay_s) * 1000)
