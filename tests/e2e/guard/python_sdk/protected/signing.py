"""Rules and statements that a cluster would sign, for a guard with local grants."""

import uuid
from typing import Any

import jwt
from ringfence.fingerprint import fingerprint
from ringfence.testing import LocalGrants

from guard.protected_tables.inventory import summary_claims
from guard.sql.support import Json, claims_of


def holding(grants: LocalGrants, headers: dict[str, str], *scopes: str, **more: Any) -> dict[str, str]:
    """Return the headers with a grant that requires approval for these scopes."""
    token = headers["Ringfence-Grant"]
    claims = claims_of(token)
    claims["scopes"] = [entry | {"apr": ["*"]} for entry in claims["scopes"]]
    claims |= {"rules": [{"s": scope, "apr": True} for scope in scopes], "denials": True, **more}
    grant = jwt.encode(claims, grants._key, "EdDSA", jwt.get_unverified_header(token))
    return headers | {"Ringfence-Grant": grant}


def approving(grants: LocalGrants, headers: dict[str, str], problem: Json) -> dict[str, str]:
    """Return the headers with a statement for the request in a 409 or a preview."""
    token = headers["Ringfence-Grant"]
    grant, identifier = claims_of(token), str(uuid.uuid4())
    command = fingerprint(grant["tenant"], problem["resource"], problem["action"], problem["command"])

    claims: dict[str, Any] = {name: grant[name] for name in ("iss", "tenant", "iat", "exp")}
    claims |= {"requested_by": grant["principal"], "approved_by": "ann", "key": headers["Idempotency-Key"]}
    claims |= {"operation": identifier, "approval": identifier, **summary_claims(command, problem["summary"])}
    copied = ("resource", "action", "covers", "further_actions", "read_positions")
    claims |= {name: problem[name] for name in copied if name in problem}

    header = jwt.get_unverified_header(token) | {"typ": "ringfence-approval+jwt"}
    return headers | {"Ringfence-Approval": jwt.encode(claims, grants._key, "EdDSA", header)}
