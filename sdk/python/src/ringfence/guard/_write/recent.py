"""Detects a version that was read before the resource's lock, for example by a dependency or middleware.

Such a read can miss only a write that committed after the request arrived. The guard has recorded the version
that this write made, so it can overrule the handler. An older write must not overrule it, because the
application may have reset its table since.
"""

import functools
import json
import time

from ..._common.time import seconds
from .._common.rejection import Rejection
from .._common.spellings import fold
from .._database.commits import Values
from .._database.database import Database
from .attempt import Attempt

# A record is dated before its commit. The timeout for idle transactions ends the gap after 10 s.
_MAX_COMMIT_DELAY_S = 15
_MAX_KNOWN_COMMITS = 4096
# A later write without a version may have deleted the resource, which can then be created again.
_NEWER = """
    WITH indexed AS NOT MATERIALIZED (
        SELECT * FROM ringfence.operations
        WHERE cluster = %s AND tenant = %s AND resource = %s AND changed_fields IS NOT NULL
            AND ended_unix_ms >= extract(epoch FROM statement_timestamp()) * 1000 - CAST(%s AS bigint))
    SELECT (SELECT jsonb_build_array(coalesce(changed_to, 0), principal, key)::text FROM (
            SELECT * FROM indexed WHERE changed_to >= expected
            UNION ALL SELECT * FROM indexed WHERE changed_to IS NULL
            ORDER BY ended_unix_ms DESC, changed_to DESC LIMIT 1) AS latest
        WHERE CASE WHEN changed_to IS NULL THEN expected > 0 WHEN expected > 0 THEN changed_to > expected
        ELSE NOT EXISTS (
            SELECT FROM ringfence.operations AS later
            WHERE later.status IS NOT NULL AND later.ended_unix_ms >= latest.ended_unix_ms
                AND later.cluster = latest.cluster AND later.tenant = latest.tenant
                AND later.resource = latest.resource
                AND later.changed_to IS NULL AND later.state = 'succeeded' AND later.outcome = 'created'
            OFFSET 0) END)
    FROM CAST(%s AS bigint) AS expected"""
# No index has the spellings, so this scans the recent records. `translate` only narrows them down for `fold`.
_SIMILAR = """
    SELECT coalesce(jsonb_agg(jsonb_build_array(resource, principal, key)), '[]')::text
    FROM ringfence.operations, CAST(%s AS text) AS own
    WHERE cluster = %s AND tenant = %s AND status IS NOT NULL AND changed_to > CAST(%s AS bigint)
        AND ended_unix_ms >= (SELECT ringfence.now_of('{}') - CAST(%s AS bigint)) AND resource <> own
        AND translate(lower(resource), '0+-._', '') = translate(lower(own), '0+-._', '')"""
# `ringfence.finish` puts only a record with a version into the index that the query above reads.
_INDEX = """
    UPDATE ringfence.operations SET changed_fields = '[]'
    WHERE cluster = %s AND tenant = %s AND principal = %s AND key = %s RETURNING 1"""
DELETED = 0
"""The version of a resource that was deleted without getting a new one."""


async def record_deletion(db: Database, attempt: Attempt) -> None:
    grant = attempt.grant
    await db.value(_INDEX, grant["iss"], grant["tenant"], grant["principal"], attempt.key)


class RecentWrites:
    def __init__(self) -> None:
        self.committed_by = functools.lru_cache(_MAX_KNOWN_COMMITS)(lambda principal, key: time.monotonic())
        """Notes that a write has committed, and returns when this process first knew that."""

    async def missable_version(self, db: Database, attempt: Attempt) -> int | None:
        """Return the resource's version, if the request expects an older one and may have read it too."""
        if not attempt.expected:
            return None
        received_at, window_ms = attempt.request.received_at, _window_ms(attempt)
        realm, expected = (attempt.grant["iss"], attempt.grant["tenant"]), attempt.expected.versions
        if not (row := await db.value(_NEWER, *realm, attempt.resource, window_ms, min(expected, default=0))):
            return None
        version, principal, key = json.loads(row)
        return None if self.committed_by(principal, key) < received_at else int(version)

    async def check_other_spellings(self, db: Values, attempt: Attempt, version: int) -> None:
        """Ask for a retry if `version` may have been replaced. Only a new read shows if it was."""
        resource, realm = attempt.resource, (attempt.grant["iss"], attempt.grant["tenant"])
        rows = json.loads(await db.value(_SIMILAR, resource, *realm, version, _window_ms(attempt)))
        known_at = [self.committed_by(*write) for other, *write in rows if fold(other) == fold(resource)]
        if known_at and max(known_at) >= attempt.request.received_at:
            raise Rejection(
                "busy", "the resource may have changed during the request; retry with the same key"
            )


def _window_ms(attempt: Attempt) -> int:
    delay_s = _MAX_COMMIT_DELAY_S + seconds("idle_timeout", attempt.route.idle_timeout or 0)
    return round((time.monotonic() - attempt.request.received_at + delay_s) * 1000)
