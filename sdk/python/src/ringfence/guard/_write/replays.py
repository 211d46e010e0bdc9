"""The stored form of a response, which includes its route. See docs/reference/fingerprint.md."""

import base64
import hashlib
import re
from urllib.parse import unquote_to_bytes

from .._common.credentials import has_credential
from .._common.messages import Request, Response
from .._common.rejection import Json, Rejection
from .._common.spellings import fold

ROUTE_HEADER = "ringfence-route"
# Flags a record whose fingerprint cannot be that of an unpaired form (see `upgrade`).
PAIRED_HEADER = "ringfence-paired"
# Flags a record whose command has every header that its dependencies read. Its value is `true`, or the
# summary of the undeclared headers that its handler has read.
READS_HEADER = "ringfence-reads"
# The other guards store the last one.
PRIVATE_HEADERS = (ROUTE_HEADER, PAIRED_HEADER, READS_HEADER, "ringfence-command")
_MAX_STORED_BODY_BYTES = 64 * 1024
_PREFIX = re.compile("|api|v[0-9]+")
# Other headers, such as cookies, apply only to the first request.
_STORED_HEADERS = {
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-location",
    "content-type",
    "etag",
    "last-modified",
    "link",
    "location",
    "preference-applied",
    "ringfence-changed",
    "ringfence-created",
    "ringfence-read-position",
    "ringfence-resource",
    "ringfence-version",
}


def route_digest(request: Request) -> str | None:
    name = route_name(request)
    return name and hashlib.sha256(name.encode()).hexdigest()[:16]


def route_name(request: Request) -> str | None:
    """Return the method and the fixed part of the path, as in `POST flags/enable`."""
    if request.params and request.path in ("", "/"):
        return None  # The path is a placeholder, as in a queue worker.
    segments = _segments(request.path)
    for value in _segments("/".join(map(str, request.params.values()))):
        # The framework may have converted the value.
        matches = [value] if value in segments else [each for each in segments if fold(each) == fold(value)]
        if matches:
            segments.remove(matches[0])
    operation = f" {write.name}" if (write := request.declared.write) else ""
    return f"{request.method} {'/'.join(segments)}{operation}"


def _segments(path: str) -> list[str]:
    decoded = unquote_to_bytes(path.encode(errors="replace")).lower().decode(errors="replace")
    return [each for each in decoded.split("/") if not _PREFIX.fullmatch(each)]


def is_confidential(response: Response, ignores_no_store: bool = False) -> bool:
    """Return whether a body must not be stored. An error issues no credential, but may name the field."""
    if response.status >= 400 or not response.body:
        return False
    directives = response.headers.get("cache-control", "").lower().split(",")
    is_no_store = "no-store" in map(str.strip, directives) and not ignores_no_store
    return is_no_store or has_credential(response.body)


def stored_headers(
    response: Response, route: str | None, is_paired: bool = False, reads: str | None = None
) -> list[tuple[str, str]]:
    kept = [pair for pair in response.headers.items() if pair[0] in _STORED_HEADERS]
    if is_paired:
        kept.append((PAIRED_HEADER, "true"))
    if reads:
        kept.append((READS_HEADER, reads))
    return [*kept, (ROUTE_HEADER, route)] if route else kept


def storable(
    response: Response | None,
    route: str | None = None,
    is_paired: bool = False,
    reads: str | None = None,
    ignores_no_store: bool = False,
) -> Json:
    """Return the arguments of an SQL function that stores a response."""
    if (
        not response
        or len(response.body) > _MAX_STORED_BODY_BYTES
        or is_confidential(response, ignores_no_store)
    ):
        return {"status": None, "headers": None, "body": None}
    headers = stored_headers(response, route, is_paired, reads)
    return {"status": response.status, "headers": headers, "body": bytes(response.body)}


def stored_response(verdict: Json, route: str | None) -> Response:
    """Return the response in a verdict, or reject the request if its key was used on another route."""
    headers: dict[str, str] = {}
    for name, value in verdict["headers"]:
        # Other guards store a repeated header as several pairs.
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    if headers.get(ROUTE_HEADER, route) != route and route:
        detail = "the idempotency key was used with a different method or path; use a new key"
        raise Rejection("fingerprint_conflict", detail)
    sent = {name: value for name, value in headers.items() if name not in PRIVATE_HEADERS}
    return Response(verdict["status"], sent, base64.b64decode(verdict["body"]))
