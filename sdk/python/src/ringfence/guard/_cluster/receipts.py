"""Signed receipts, queued in the write's transaction and delivered to the audit journal at least once.

The outbox format is that of the Rust guard, so either can deliver the other's receipts.
"""

import hashlib
import json
import re
from datetime import datetime, timezone
from typing import TYPE_CHECKING, Any

import rfc8785
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from .._common.rejection import Json
from .._database.database import Database
from .keys import decode, encode, jws_header

if TYPE_CHECKING:
    from .._write.attempt import Attempt

TOPIC = "ringfence/receipts"
MAX_CHANGED_FIELDS = 64
_MAX_TEXT_BYTES = 256
_INSERT = """
    INSERT INTO ringfence.outbox (cluster, tenant, topic, key, body)
    VALUES (%s, %s, %s, %s, %s) RETURNING 1"""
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


class Receipts:
    def __init__(self, key: Ed25519PrivateKey | None) -> None:
        self._key = key or Ed25519PrivateKey.generate()
        jwk = {"crv": "Ed25519", "kty": "OKP", "x": encode(self._key.public_key().public_bytes_raw())}
        thumbprint = encode(hashlib.sha256(rfc8785.dumps(jwk)).digest())
        self._header = jws_header(thumbprint, "ringfence-receipt+jwt")

    async def add(self, db: Database, cluster: str, claims: Json) -> None:
        at = datetime.now(timezone.utc).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        message = f"{self._header}.{encode(json.dumps({'at': at, 'changed_fields': []} | claims).encode())}"
        signed = f"{message}.{encode(self._key.sign(message.encode()))}"
        await db.value(_INSERT, cluster, claims["tenant"], TOPIC, _hex(signed)[:32], signed)


def claims_of_attempt(attempt: "Attempt", stage: str) -> Json:
    grant, request = attempt.grant, attempt.request
    return {
        **{name: grant[name] for name in ("tenant", "principal", "lease", "fence")},
        "event": "target.write",
        "stage": stage,
        "run": grant["sub"],
        "request_id": request.headers.get("x-request-id"),
        "method": request.method,
        "route": request.path,
        "resource": attempt.resource,
        "action": attempt.route.action,
        "approval": attempt.approval and attempt.approval["operation"],
        "key_hash": f"sha256:{_hex(attempt.key)}",
        "fingerprint": attempt.fingerprint,
        "precondition": attempt.expected and str(attempt.expected),
    }


def claims_of_record(record: Json, stage: str) -> Json:
    """Describe a row of `ringfence.operations`, for a resolution that has no request."""
    names = ("tenant", "principal", "run", "lease", "fence", "resource", "action", "approval", "fingerprint")
    claims = {name: record[name] for name in names}
    return claims | {"event": "target.resolve", "stage": stage, "key_hash": f"sha256:{_hex(record['key'])}"}


def for_cluster(signed: str) -> Json:
    """Convert a signed receipt to the body of `POST /v1/audit`."""
    claims = json.loads(decode(signed.split(".")[1]))
    receipt = {name: claims.get(name) for name in _EXACT_FIELDS + _CHANGE_FIELDS}
    receipt |= {name: _line(claims[name]) for name in _TEXT_FIELDS if claims.get(name)}
    # The key itself never leaves the database. The journal finds a record by either form.
    receipt["idempotency_key"] = claims.get("key_hash")
    receipt["operation"] = claims.get("approval")
    receipt["changed_fields"] = [_line(name) for name in claims["changed_fields"][:MAX_CHANGED_FIELDS]]
    return {name: value for name, value in receipt.items() if value is not None}


def _line(text: Any) -> str:
    line = re.sub(r"[\x00-\x1f\x7f-\x9f]", " ", str(text))
    return line.encode(errors="replace")[:_MAX_TEXT_BYTES].decode(errors="ignore")


def _hex(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()
