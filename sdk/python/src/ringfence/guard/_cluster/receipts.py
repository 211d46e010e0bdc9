"""Receipts, which a write stores in the outbox as bodies of `POST /v1/audit`. Any guard can deliver them."""

import hashlib
import json
import re
from typing import TYPE_CHECKING, Any

from .._common.rejection import Json
from .keys import decode

if TYPE_CHECKING:
    from .._write.attempt import Attempt

TOPIC = "ringfence/receipts/2"
MAX_CHANGED_FIELDS = 64
_MAX_TEXT_BYTES = 256
_CONTROL_CHARACTER = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_EXACT_FIELDS = ("stage", "resource", "action", "run", "lease", "fence", "from_state", "to_state", "status")
_CHANGE_FIELDS = ("changes", "change_count", "change_scopes", "conflicts", "writer", "transaction")
_TEXT_FIELDS = (
    "method",
    "route",
    "request_id",
    "fingerprint",
    "precondition",
    "provider_reference",
    "resulting_etag",
    "error",
)


def receipt_of_attempt(attempt: "Attempt", stage: str, **fields: Any) -> Json:
    grant, request = attempt.grant, attempt.request
    claims = {
        "stage": stage,
        "run": grant["sub"],
        "lease": grant["lease"],
        "fence": grant["fence"],
        "request_id": request.headers.get("x-request-id"),
        "method": request.method,
        "route": request.path,
        "resource": attempt.resource,
        "action": attempt.route.action,
        "approval": attempt.approval and attempt.approval["operation"],
        "key_hash": _hash(attempt.key),
        "fingerprint": attempt.fingerprint,
        "precondition": attempt.expected and str(attempt.expected),
    }
    return _receipt(claims | fields)


def receipt_of_record(record: Json, stage: str, **fields: Any) -> Json:
    """Describe a stored operation, for a resolution that has no request."""
    names = ("run", "lease", "fence", "resource", "action", "approval", "fingerprint")
    claims = {name: record[name] for name in names}
    return _receipt(claims | {"stage": stage, "key_hash": _hash(record["key"])} | fields)


def receipt_in(message: Json) -> Json:
    """Return the receipt in a message of the outbox. An earlier release has stored it as a signed token."""
    if message["topic"] == TOPIC:
        return dict(json.loads(message["body"]))
    return _receipt(json.loads(decode(message["body"].split(".")[1])))


def _receipt(claims: Json) -> Json:
    receipt = {name: claims.get(name) for name in _EXACT_FIELDS + _CHANGE_FIELDS}
    receipt |= {name: _line(claims[name]) for name in _TEXT_FIELDS if claims.get(name)}
    # The key itself never leaves the database. The journal finds a record by either form.
    receipt["idempotency_key"] = claims.get("key_hash")
    receipt["operation"] = claims.get("approval")
    receipt["changed_fields"] = [
        _line(name) for name in claims.get("changed_fields", [])[:MAX_CHANGED_FIELDS]
    ]
    return {name: value for name, value in receipt.items() if value is not None}


def _line(text: Any) -> str:
    line = _CONTROL_CHARACTER.sub(" ", str(text))
    return line.encode(errors="replace")[:_MAX_TEXT_BYTES].decode(errors="ignore")


def _hash(key: str) -> str:
    return f"sha256:{hashlib.sha256(key.encode()).hexdigest()}"
