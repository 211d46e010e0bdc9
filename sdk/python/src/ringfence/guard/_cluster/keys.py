"""Offline verification of grants and approval statements. See docs/reference/grant.md."""

import base64
import json
import math
import threading
import time
from collections.abc import Callable

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from ..._common.log import guard_log as log
from ...errors import ConfigurationError, Error
from .._common.rejection import Json, Rejection

GRANT = "ringfence-grant+jwt"
APPROVAL = "ringfence-approval+jwt"
REFETCH_INTERVAL_S = 5
_MAX_TOKEN_BYTES = 256 * 1024
_MAX_VERIFIED_BYTES = 2 * 1024 * 1024


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def decode(text: str) -> bytes:
    data = base64.urlsafe_b64decode(text + "==")
    if encode(data) != text:
        raise ValueError("the encoding is not canonical base64url")
    return data


def jws_header(key_id: str, token_type: str) -> str:
    return encode(f'{{"alg":"EdDSA","kid":"{key_id}","typ":"{token_type}"}}'.encode())


class Keys:
    """The public keys of one cluster. The first fetch pins the cluster, unless its ID is given."""

    def __init__(self, fetch: Callable[[], Json], tenant: str, cluster: str | None) -> None:
        self.tenant = tenant
        self.cluster = cluster
        self._fetch = fetch
        # Only one header is valid per key and type, so nothing is parsed before the signature is verified.
        self._by_header: dict[tuple[str, str], Ed25519PublicKey] = {}
        # The claims of recent tokens, and the key that verified each. A refresh replaces all key objects.
        self._verified: dict[str, tuple[Ed25519PublicKey, Json]] = {}
        self._verified_bytes = 0
        self._lock = threading.Lock()
        self._refetched_at = -math.inf

    def after_fork(self) -> None:
        self._lock = threading.Lock()

    def refresh(self) -> None:
        """Replace the keys. A failure leaves them unchanged."""
        jwks = self._fetch()
        usable = [key for key in jwks.get("keys", []) if key.get("crv") == "Ed25519"]
        if not usable or not jwks.get("cluster"):
            raise ConfigurationError("the key set is incomplete; use a node's /.well-known/jwks.json")
        if self.cluster not in (None, jwks["cluster"]):
            raise ConfigurationError(
                f"the keys belong to cluster {jwks['cluster']}, not {self.cluster}; check the node URLs"
            )
        self.cluster = jwks["cluster"]
        self._by_header = {
            (kind, jws_header(key["kid"], kind)): Ed25519PublicKey.from_public_bytes(decode(key["x"]))
            for key in usable
            for kind in (GRANT, APPROVAL)
        }

    def lacks_key(self, kind: str, token: str | None) -> bool:
        return token is not None and (kind, token.partition(".")[0]) not in self._by_header

    def refetch(self) -> None:
        """Refresh for an unknown key, at a rate that invalid tokens cannot raise."""
        with self._lock:
            if time.monotonic() - self._refetched_at < REFETCH_INTERVAL_S:
                return
            try:
                self.refresh()
            except Error as error:
                log.warning("failed to fetch the cluster's keys; using the cached ones: %s", error)
            finally:
                self._refetched_at = time.monotonic()

    def verify(self, kind: str, token: str) -> Json:
        """Return the claims. Expiry is left to the SQL functions, which replay a retry even after it."""
        try:
            return self._claims(kind, token)
        except ValueError as error:
            if kind == GRANT:
                raise Rejection("unauthenticated", f"invalid grant: {error}") from None
            raise Rejection("approval_mismatch", f"invalid approval statement: {error}") from None

    def _claims(self, kind: str, token: str) -> Json:
        if len(token) > _MAX_TOKEN_BYTES or token.count(".") != 2:
            raise ValueError("the token is malformed; send exactly one, unmodified")
        header = token.partition(".")[0]
        if not (key := self._by_header.get((kind, header))):
            raise ValueError("unknown key or wrong token type; use the cluster that this service trusts")
        claims = self._signed_claims(key, token)
        if (claims.get("iss"), claims.get("tenant")) != (self.cluster, self.tenant):
            raise ValueError("issued by another cluster or for another tenant; use this service's")
        return claims

    def _signed_claims(self, key: Ed25519PublicKey, token: str) -> Json:
        """Requests share the result, so it must not be modified."""
        if (known := self._verified.get(token)) and known[0] is key:
            return known[1]
        signed, _, signature = token.rpartition(".")
        try:
            key.verify(decode(signature), signed.encode())
        except InvalidSignature:
            raise ValueError("the signature is wrong; send the token unmodified") from None
        claims: Json = json.loads(decode(signed.partition(".")[2]))
        if self._verified_bytes >= _MAX_VERIFIED_BYTES:
            self._verified, self._verified_bytes = {}, 0
        self._verified[token] = (key, claims)
        self._verified_bytes += len(token)
        return claims
