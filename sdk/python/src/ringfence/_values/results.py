"""The `result` of an operation that a run-once function executed."""

import json
from typing import Any

from .._common.types import Json
from .decoding import decode
from .encoding import Encoder

NOT_STORED = "result not stored"
# The TypeScript SDK's reference for the same.
_OMITTED = "the result is only in the executor's intent store"
_UNTYPED = "plain JSON, unlike the return annotation"


class Unreadable(Exception):
    """A result that cannot be returned as the function's type."""


def result_of(value: Any, hint: Any) -> tuple[Json, Any]:
    """Return what to record, and what the first call returns: the same as a replay, if one is possible."""
    encoder = Encoder(is_result=True)
    try:
        body = encoder.encode(value, hint, "the result")
        rebuilt = decode(body, hint)
        if encoder.encode(rebuilt, hint, "the result") == body:
            return {"body": body}, rebuilt
        problem = "the result does not match the return annotation"
    except Exception as error:  # The effect has happened, so nothing may fail the call now.
        problem = str(error) or type(error).__name__
    try:
        text = json.dumps(value, allow_nan=False)
    except (TypeError, ValueError, RecursionError):
        return {"reference": NOT_STORED, "body": problem}, value
    return {"reference": _UNTYPED, "body": json.loads(text)}, json.loads(text)


def value_of(result: Json, hint: Any) -> Any:
    """Return the value of a recorded success. Raises `Unreadable`."""
    body, reference = result.get("body"), result.get("reference")
    if reference in (NOT_STORED, _OMITTED):
        raise Unreadable(f"was not stored ({body or 'too large for the cluster'})")
    try:
        return body if reference == _UNTYPED else decode(body, hint)
    except Exception as error:
        raise Unreadable(f"does not match the return annotation ({error})") from error


def failure_of(result: Json) -> str:
    """Return the reason of a failure that either SDK recorded."""
    body = result.get("body")
    return str((body.get("error", body) if isinstance(body, dict) else body) or "no reason was recorded")
