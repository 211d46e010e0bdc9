"""Applies the checks of protected tables to a write and its response. See docs/reference/guard-sql.md."""

from ...errors import ConfigurationError
from .._common.headers import reject_preconditions
from .._common.messages import RESOURCE_HEADER, Response, version_headers
from .._common.rejection import Json
from .attempt import Attempt

# The headers that the database determines, by their members in the result of `finish_write`.
CHANGE_HEADERS = {"changed": "ringfence-changed", "created_resources": "ringfence-created"}


def require_table(attempt: Attempt, verdict: Json) -> None:
    """Fail if the database would check nothing, because the handler of a protected route does not either."""
    # The resource of an unversioned route can be a collection, which no table has.
    route = attempt.route
    if not verdict.get("protected" if route.versioned or route.positions == "direct" else "tracked"):
        raise ConfigurationError(
            f"no protected table has the resource {attempt.resource}; call `ringfence.protect` in a "
            "migration, and declare a route that creates resources with `creates=True`"
        )
    if route.positions and not verdict.get("protected"):
        reject_preconditions(attempt.request.headers, f"{attempt.resource} has no version")


def report_changes(response: Response, result: Json) -> None:
    """Add the result of `finish_write` to a response, as the database has done to the stored one."""
    response.headers |= {
        name: result[member] for member, name in CHANGE_HEADERS.items() if result.get(member)
    }
    if result["protected"]:
        _report_version(response, result["version"])
    if created := result.get("created"):
        response.headers[RESOURCE_HEADER] = created


def _report_version(response: Response, version: int | None) -> None:
    """Make the response match its record, in which the database has replaced the handler's own ETag."""
    for name in ("etag", "ringfence-version"):
        response.headers.pop(name, None)
        if response.native is not None and name in response.native.headers:
            del response.native.headers[name]
    if version is not None:
        response.headers = version_headers(version) | response.headers
