"""Reads the headers and the error of a response of httpx, httpx2 or requests."""

import json
import re
from typing import Any

from .._values.hints import lineage
from .actions import CUT, parse_changed
from .redirects import hops_of

READ_POSITION = "Ringfence-Read-Position"


def field_of(response: Any, name: str) -> object:
    try:
        return response.json()[name]
    except (ValueError, LookupError, TypeError, RuntimeError):  # The last is for an unread body.
        return None


def code_of(response: Any) -> object:
    """Return the code of a guard's or a gateway's error."""
    if response.status_code < 400:
        return None
    return response.headers.get("Ringfence-Error") or field_of(response, "error")


def is_http_error(error: BaseException) -> bool:
    return isinstance(error, OSError) or any(name.endswith(".HTTPError") for name in lineage(type(error)))


def resources_to_read(response: Any) -> list[str]:
    """Return the IDs of the resources that a guard's 412 or 428 names, such as `["product/7"]`.

    Read each at its own URL, and then decide again. The list is empty for any other response.

    Args:
        response: The response of httpx, httpx2 or requests to a write.
    """
    is_conflict = field_of(response, "error") in ("stale_version", "precondition_required")
    resources = field_of(response, "resources") if is_conflict else None
    return list(map(str, resources)) if isinstance(resources, list) else []


def changes_in(response: Any) -> tuple[str, list[str] | None]:
    """Return the resource of a write's route, and those that it has changed, if a guard lists them."""
    headers = response.headers
    return headers.get("Ringfence-Resource", ""), parse_changed(headers.get("Ringfence-Changed", ""))


def created_in(response: Any) -> list[str]:
    names = parse_changed(response.headers.get("Ringfence-Created", "")) or []
    return [each for each in names if each != CUT]


def is_replay(response: Any) -> bool:
    return bool(response.headers.get("Idempotency-Replayed") == "true")


def extend_detail(response: Any, advice: str) -> None:
    """Add a remedy that only the client knows to the problem in a response, whose body has been read."""
    problem = response.json()
    problem["detail"] = "; ".join(filter(None, (problem.get("detail"), advice)))
    response._content = json.dumps(problem).encode()
    vars(response).pop("_text", None)
    response.headers.pop("Content-Encoding", None)
    response.headers["Content-Length"] = str(len(response._content))


def guard_of(response: Any) -> str | None:
    guard: str = response.headers.get("Ringfence-Guard", "")
    return guard if re.fullmatch(r"[\w.-]{1,64}", guard, re.ASCII) else None


def is_success(response: Any) -> bool:
    headers, status = response.headers, response.status_code
    if state := headers.get("Ringfence-State"):
        return state == "succeeded" and "Ringfence-Error" not in headers
    return bool(status < 300 or (status < 400 and "Ringfence-Outcome" in headers))


def is_gateway_read(response: Any) -> bool:
    """Return whether a gateway has served a request as a read, as it can a POST to a model."""
    return response.status_code < 300 and "Ringfence-Operation" not in response.headers


def deciding_response(request: Any, response: Any) -> Any:
    """Return the response to the write itself, rather than to a GET with which httpx followed a redirect."""
    writes = [hop for hop in hops_of(request, response) if hop.request.method == request.method]
    return next(filter(is_success, writes), writes[-1] if writes else response)
