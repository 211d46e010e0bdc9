"""Builds the argument of `ringfence.admit` from a request. See crates/guard/sql/0003_operations.sql."""

import hashlib
import re
from email.message import Message

import jwt
import rfc8785
from problems import Json, Problem

KEY = re.compile(r'"([ !#-\[\]-~]{1,255})"|([A-Za-z0-9._:-]{1,255})')
TAG = r'(W/)?"([!#-~]*)"'
TAG_LIST = re.compile(rf"{TAG}(\s*,\s*{TAG})*")
VERSION = re.compile(r"0|[1-9][0-9]{0,17}")


class Verifier:
    """Checks the signature, type, cluster and tenant of a token. The SQL functions check the other claims."""

    def __init__(self, jwks: Json, tenant: str) -> None:
        self.cluster: str = jwks["cluster"]
        self.tenant = tenant
        self._keys = {key["kid"]: jwt.PyJWK(key) for key in jwks["keys"]}

    def claims(self, token: str, token_type: str) -> Json | None:
        """Return all claims of the token, or `None` if it is invalid."""
        try:
            head = jwt.get_unverified_header(token)
            claims = jwt.decode(
                token,
                self._keys[head["kid"]],
                algorithms=["EdDSA"],
                issuer=self.cluster,
                options={"verify_exp": False, "verify_iat": False},
            )
        except (jwt.InvalidTokenError, KeyError):
            return None
        return claims if (head.get("typ"), claims.get("tenant")) == (token_type, self.tenant) else None


def build_attempt(verifier: Verifier, headers: Message, resource: str, action: str, command: Json) -> Json:
    """Validate the guard's headers. A preview needs neither an idempotency key nor a version."""
    grant, approval = _credentials(verifier, headers)
    preview = _is_preview(headers)
    key, versions = _key(headers, preview), _expected_versions(headers)
    if versions is None and not preview:
        raise missing_version()
    identity: Json = {"tenant": grant["tenant"], "resource": resource, "action": action, "command": command}
    digest = hashlib.sha256(b"ringfence/fingerprint/1\n" + rfc8785.dumps(identity)).hexdigest()
    return {
        "grant": grant,
        "approval": approval,
        "key": key,
        "fingerprint": f"sha256:{digest}",
        "resource": resource,
        "action": action,
        "expected_versions": versions,
        "preview": preview,
    }


def missing_version() -> Problem:
    detail = "send the resource's ETag in `If-Match`, or `If-None-Match: *` to create the resource"
    return Problem(428, "precondition_required", detail=detail)


def expected_etag(headers: Message) -> str | None:
    """Return `If-Match`, or `Ringfence-If-Version`, which replaces it behind a proxy that rewrites ETags."""
    version = _header(headers, "Ringfence-If-Version")
    if version is None:
        return _header(headers, "If-Match")
    return f'"{version}"' if version.isdigit() else version


def _header(headers: Message, name: str) -> str | None:
    """Join repeated headers, so that a second value is never ignored."""
    values = headers.get_all(name)
    return ", ".join(value.strip() for value in values) if values else None


def _credentials(verifier: Verifier, headers: Message) -> tuple[Json, Json | None]:
    token, statement = _header(headers, "Ringfence-Grant"), _header(headers, "Ringfence-Approval")
    if token is None:
        raise Problem(428, "precondition_required", detail="send a grant in `Ringfence-Grant`")
    if not (grant := verifier.claims(token, "ringfence-grant+jwt")):
        raise Problem(401, "unauthenticated")
    if statement is None:
        return grant, None
    if not (approval := verifier.claims(statement, "ringfence-approval+jwt")):
        raise Problem(409, "approval_mismatch", detail="`Ringfence-Approval` is not a valid statement")
    return grant, approval


def _is_preview(headers: Message) -> bool:
    value = _header(headers, "Ringfence-Preview")
    # A misspelled preview must not become a write.
    if value not in (None, "true", "false"):
        raise Problem(400, "invalid_precondition", detail="`Ringfence-Preview` must be `true` or `false`")
    return value == "true"


def _key(headers: Message, preview: bool) -> str:
    value = _header(headers, "Idempotency-Key")
    if value is None:
        if preview:
            return "ringfence-preview"
        raise Problem(400, "idempotency_key_missing")
    if not (key := KEY.fullmatch(value)):
        raise Problem(400, "idempotency_key_invalid")
    return key[1] or key[2]


def _expected_versions(headers: Message) -> list[str] | None:
    """Return the versions that the write may replace, or `None` if the request states no expectation."""
    wanted, excluded = expected_etag(headers), _header(headers, "If-None-Match")
    for value in (wanted, excluded):
        if value is not None and value != "*" and not TAG_LIST.fullmatch(value):
            raise Problem(400, "invalid_precondition", detail='send `*` or quoted ETags, such as "41"')
    if wanted != "*" and excluded == "*":
        return []
    if wanted is None or wanted == "*":
        return None
    strong = [tag for weak, tag in re.findall(TAG, wanted) if not weak and VERSION.fullmatch(tag)]
    return [tag for tag in strong if f'"{tag}"' not in (excluded or "")]
