"""Reads from a response of httpx, httpx2 or requests whether its write took effect."""

import json
import re
from typing import Any, Literal

from .._values.hints import lineage
from .actions import CUT, parse_changed
from .redirects import hops_of, trace_of

READ_POSITION = "Ringfence-Read-Position"
# These errors describe the earlier request that has the key.
_ABOUT_KEY = ("fingerprint_conflict", "key_retired", "answer_too_large")
_EARLIER_COPY = "_ringfence_has_earlier_copy"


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


def evidence_in(response: Any) -> Literal["done", "rejected", "spent"] | None:
    """Return whether a write is `done` or `rejected` or its key is `spent`, or `None` if that is unknown."""
    if is_success(response):
        return "done"
    status, state = response.status_code, response.headers.get("Ringfence-State")
    code = response.headers.get("Ringfence-Error") or field_of(response, "error")
    if code in _ABOUT_KEY:
        state = state or field_of(response, "state")
        if state in (None, "running", "unknown"):
            return None
        return "done" if state == "succeeded" else "spent"
    if state == "failed":
        return "rejected"
    if state == "unknown" or code in ("operation_in_progress", "outcome_unknown"):
        return None

    if is_only_copy_busy(response):
        return "rejected"
    # A proxy can give up on a request that is still executing, and a form redirects after its success.
    if status in (302, 303, 408) or status >= 499 or _was_resent(response):
        return None
    return "rejected"


def note_earlier_copy(response: Any, has_earlier_copy: bool) -> None:
    """Mark a response whose request the SDK has followed through every send."""
    setattr(response, _EARLIER_COPY, has_earlier_copy)


def is_only_copy_busy(response: Any) -> bool:
    """Return whether `busy` proves that a write had no effect, because it is known to have no other copy."""
    is_only_copy = getattr(response, _EARLIER_COPY, None) is False
    return (
        is_only_copy and code_of(response) == "busy" and response.headers.get("Ringfence-State") != "unknown"
    )


def _was_resent(response: Any) -> bool:
    """Return whether the transport has sent an earlier copy, about which a rejection says nothing."""
    if hasattr(response, _EARLIER_COPY):
        return bool(getattr(response, _EARLIER_COPY))
    if trace := trace_of(response.request):
        return trace.sends > len(response.history) + 1
    retries = getattr(getattr(response, "raw", None), "retries", None)
    return bool(retries and retries.history)
