"""Grants signed with the key of the shared vectors."""

import itertools
import json
import time
import uuid
from typing import Any
from unittest.mock import ANY

import httpx
import jwt
import psycopg
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from ringfence.fingerprint import fingerprint
from ringfence.guard import Guard, Request, Response, Route, Write

from guard.sql.examples import database_url
from guard.sql.support import CREATE, claims_of
from harness import REPOSITORY


def vectors(name: str) -> Any:
    return json.loads((REPOSITORY / f"sdk/vectors/{name}.json").read_text())


GRANTS = vectors("grants")
JWKS = GRANTS["jwks"]
# All tests share the route, which a second commit would otherwise close.
ROUTE = Route("item/{id}", "put", previews=True, atomic=False)
_KEY = Ed25519PrivateKey.from_private_bytes(b"\x01" * 32)
CONCEALED = {"hmac": ANY}
"""Equals the form in which a command has any credential."""
_fences = itertools.count(1)


def grant_for(name: str, mode: str = "x", key_id: str = JWKS["keys"][0]["kid"], scopes: Any = None) -> str:
    """Return a grant for `item/NAME` that is newer than all earlier ones."""
    fence, claims = next(_fences), claims_of(GRANTS["cases"][0]["grant"])
    claims |= {"fence": fence, "lease": f"lse_{fence:026}", "exp": int(time.time()) + 600}
    claims["scopes"] = scopes or [{"s": f"item/{name}", "m": mode}]
    return jwt.encode(claims, _KEY, "EdDSA", {"kid": key_id, "typ": "ringfence-grant+jwt"})


def headers_for(name: str, extra: dict[str, str] = CREATE) -> dict[str, str]:
    key = str(uuid.uuid4())
    return {
        "Ringfence-Grant": grant_for(name),
        "Idempotency-Key": key,
        "Content-Type": "application/json",
    } | extra


def lookup_for(name: str, *keys: str, method: str = "POST") -> dict[str, str]:
    lookup = {"method": method, "keys": keys, "responses": True}
    return {"Ringfence-Grant": grant_for(name), "Ringfence-Lookup": json.dumps(lookup)}


def approved(name: str, command: Any) -> dict[str, str]:
    """Return the headers of a write that needs an approval, and has one for `command`."""

    def sign(kind: str, claims: dict[str, Any]) -> str:
        return jwt.encode(
            claims, _KEY, "EdDSA", {"kid": JWKS["keys"][0]["kid"], "typ": f"ringfence-{kind}+jwt"}
        )

    headers, resource = headers_for(name, {}), f"item/{name}"
    grant, key = claims_of(headers["Ringfence-Grant"]), headers["Idempotency-Key"]
    grant["scopes"][0]["apr"] = ["*"]
    statement = grant | {"operation": key, "key": key, "requested_by": grant["principal"], "action": "put"}
    statement |= {"resource": resource, "fingerprint": fingerprint("default", resource, "put", command)}
    return headers | {
        "Ringfence-Grant": sign("grant", grant),
        "Ringfence-Approval": sign("approval", statement),
    }


def unapproved(headers: dict[str, str]) -> dict[str, str]:
    return {name: value for name, value in headers.items() if name != "Ringfence-Approval"}


def request_for(name: str, extra: dict[str, str] = CREATE, body: bytes = b"") -> Request:
    return Request("PUT", f"/items/{name}", headers_for(name, extra), {"id": name}, body)


def url_of(dsn: str, driver: str = "psycopg") -> str:
    return database_url(dsn).replace("postgresql:", f"postgresql+{driver}:")


def client_of(app: Any) -> httpx.AsyncClient:
    return httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost")


def create(write: Write) -> int:
    return write.next_version(None)


def outcome(response: Response) -> str:
    return str(response.headers.get("ringfence-outcome") or json.loads(response.body)["error"])


def put(guard: Guard, dsn: str, name: str, grant: str) -> str:
    request = request_for(name, CREATE | {"Ringfence-Grant": grant})
    with psycopg.connect(dsn) as db:
        return outcome(guard.execute(db, ROUTE, request, create))
