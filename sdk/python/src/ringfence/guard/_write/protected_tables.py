"""The calls that check a write against the protected tables. See docs/reference/guard-sql.md."""

import json

from ...errors import ConfigurationError
from .._common.headers import reject_preconditions
from .._common.messages import Response, version_headers
from .._common.rejection import Json
from .._database.commit_check import NOTE_ROLE
from .._database.database import Database
from .attempt import Attempt

CHANGED_HEADER = "ringfence-changed"
_SETTLE = """
    SELECT CASE WHEN current_setting('ringfence.open_key', true) = CAST(%s AS text)
        THEN ringfence.settle(CAST(%s AS jsonb))::text END"""
_CONCLUDE = """
    SELECT ringfence.conclude(CAST(%s AS jsonb), CAST(%s AS integer), CAST(%s AS jsonb), CAST(%s AS bytea),
        NULL, '[]', CAST(%s AS boolean), CAST(%s AS text), CAST(%s AS integer))::text"""
RESUME = f"SELECT ringfence.resume(CAST(%s AS jsonb), CAST(%s AS jsonb)), {NOTE_ROLE}"
LEAVE = "SELECT ringfence.leave()"


def require_table(attempt: Attempt, verdict: Json) -> None:
    """Fail if the database would check nothing, because the handler of a protected route does not either."""
    # The resource of an unversioned route can be a collection, which no table has.
    route = attempt.route
    if not verdict.get("protected" if route.versioned or route.positions == "direct" else "tracked"):
        raise ConfigurationError(
            f"no protected table has the resource {attempt.resource}; call `ringfence.protect` in a "
            "migration, and declare a route that creates resources with `creates=True`"
        )
    if route.positions and "position" not in verdict:
        raise ConfigurationError(
            "the `ringfence` schema is too old for `positions`; call `ringfence.guard.migrate(database)`"
        )
    if route.positions and not verdict.get("protected"):
        reject_preconditions(attempt.request.headers, f"{attempt.resource} has no version")


def require_summaries(verdict: Json) -> None:
    """Fail if the database has disregarded the attempt's `summary`. One that knows it starts a dry run."""
    is_held = verdict.get("error") == "approval_required" and not {"resource", "skips_dry_run"} & {*verdict}
    if is_held or (verdict["verdict"] == "permitted" and "summary" not in verdict):
        raise ConfigurationError(
            "the `ringfence` schema is too old for `summary`; call `ringfence.guard.migrate(database)`"
        )


async def conclude(
    db: Database, document: Json, stored: tuple[object, ...], is_deferred: bool, reference: str | None
) -> Json:
    result = await db.value(_CONCLUDE, document, *stored, is_deferred, reference, document.get("begun"))
    return dict(json.loads(result))


async def settle(db: Database, document: Json) -> Json:
    """Check the protected rows of a route that keeps its own version."""
    return dict(json.loads(await db.value(_SETTLE, document["key"], document) or "{}"))


def report_changes(response: Response, result: Json) -> Json:
    """Name the changed resources in the response, and return the members for the receipt."""
    if changed := result.get("changed"):
        response.headers[CHANGED_HEADER] = changed
    return dict(result.get("written") or {})


def report_version(response: Response, version: int | None) -> None:
    """Make the response match its record, in which the database has replaced the handler's own ETag."""
    for name in ("etag", "ringfence-version"):
        response.headers.pop(name, None)
        if response.native is not None and name in response.native.headers:
            del response.native.headers[name]
    if version is not None:
        response.headers = version_headers(version) | response.headers
