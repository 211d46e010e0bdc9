"""Grants for the tests of a guarded service, without a cluster."""

import base64
import json
import secrets
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from .errors import InvalidRequest
from .names import is_resource_id

if TYPE_CHECKING:  # The guard needs psycopg, which a client's tests may not have.
    from .guard import Guard

_CLUSTER = "cls_test"
_TTL_S = 3600


class LocalGrants:
    """Signs grants with a key that exists only in this object. `local_grants` returns it."""

    def __init__(self, tenant: str) -> None:
        self._tenant = tenant
        self._key = Ed25519PrivateKey.generate()
        self._key_id = secrets.token_urlsafe()
        self._fence = 0
        self._lock = threading.Lock()

    def issue(self, *scopes: str, actions: Sequence[str] = ("*",)) -> str:
        """Return an exclusive grant for `Ringfence-Grant`, with a higher fence than all earlier ones."""
        if not scopes or not all(is_resource_id(scope.removesuffix("/**")) for scope in scopes):
            raise InvalidRequest(
                f"invalid scopes {scopes!r}; pass at least one, such as `note/1` or `note/**`"
            )
        if isinstance(actions, str):
            raise InvalidRequest("`actions` is a string; pass a list of names")

        # A test database may outlive the process, and retains the highest fence that it has seen.
        with self._lock:
            self._fence = fence = max(self._fence + 1, time.time_ns() // 1000)
        now = int(time.time())
        claims = {
            "iss": _CLUSTER,
            "inc": "inc_test",
            "tenant": self._tenant,
            "sub": f"run_{fence:026}",
            "principal": "orchestrator:test",
            "lease": f"lse_{fence:026}",
            "fence": fence,
            "scopes": [{"s": scope, "m": "x", "a": list(actions)} for scope in scopes],
            "iat": now,
            "exp": now + _TTL_S,
            "jti": str(fence),
        }
        header = {"alg": "EdDSA", "kid": self._key_id, "typ": "ringfence-grant+jwt"}
        parts = (json.dumps(part, separators=(",", ":")).encode() for part in (header, claims))
        signed = ".".join(map(_encode, parts))
        return f"{signed}.{_encode(self._key.sign(signed.encode()))}"

    def _jwks(self) -> dict[str, Any]:
        key = {"crv": "Ed25519", "kid": self._key_id, "x": _encode(self._key.public_key().public_bytes_raw())}
        return {"cluster": _CLUSTER, "keys": [key]}


@contextmanager
def local_grants(guard: "Guard") -> Iterator[LocalGrants]:
    """Make one guard accept only the returned object's grants, and use no cluster, in a `with` block."""
    grants = LocalGrants(guard._keys.tenant)
    with guard._trusting_only(grants._jwks()):
        yield grants


def _encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()
