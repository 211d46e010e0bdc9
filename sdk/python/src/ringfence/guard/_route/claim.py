"""The public types for external effects. See docs/guides/external-effects.md."""

import hashlib
import time
from dataclasses import KW_ONLY, dataclass
from typing import Literal

from ..._common.time import Duration, seconds
from ...errors import ConfigurationError

Failure = Literal["unknown", "refused", "no_effect"]


@dataclass(frozen=True)
class ExternalEffect:
    """Declares that a route's handler has an effect outside its database, such as a payment."""

    deadline: Duration
    """How long the effect may take. The call to the provider must time out well before that."""
    _: KW_ONLY
    lookup: bool = False
    """Whether the handler first asks the provider for the outcome, so that a retry can determine it."""

    def __post_init__(self) -> None:
        if seconds("deadline", self.deadline) < 0.001:
            raise ConfigurationError(
                f"the deadline of an external effect is {self.deadline}; use at least 1 ms"
            )


class Claim:
    """The durable record that an external effect may happen. `Write.claim` returns it.

    If the handler then succeeds, so does the operation. If it fails, the outcome is unknown and blocks other
    writes to the resource, unless the handler has called `no_effect` or `refused`.
    """

    def __init__(self, stable_key: str, in_doubt: bool, expires_at: float) -> None:
        self.stable_key = stable_key
        """The idempotency key for the provider. Every attempt at the operation has the same one."""
        self.in_doubt = in_doubt
        """Whether an earlier attempt began and recorded no outcome. This needs `lookup=True`."""
        self.reference: str | None = None
        """The provider's ID for the effect. Set it to have it in the guard's record and receipt."""
        self._expires_at = expires_at
        self._failure: Failure = "unknown"

    @property
    def remaining(self) -> float:
        """Seconds until the deadline, after which a retry may look up the outcome."""
        return max(0.0, self._expires_at - time.monotonic())

    def no_effect(self) -> None:
        """Declare that this attempt had no effect. The handler's error then frees the key.

        If `in_doubt` is true, the outcome stays unknown, because the earlier attempt may have had one.
        """
        self._failure = "no_effect"

    def refused(self) -> None:
        """Declare that the provider refused for good, so that retries get the handler's error again.

        The error must be a `Rejection` or a returned response. Any other exception counts as `no_effect`.
        """
        self._failure = "refused"


@dataclass(frozen=True)
class UnknownEffect:
    """An external effect whose outcome is unknown. Check it with the provider, then call `Guard.resolve`."""

    principal: str
    """The principal that requested the effect."""
    key: str
    """The request's idempotency key."""
    resource: str
    """The resource that the effect blocks."""
    action: str
    """The route's action."""
    stable_key: str
    """The idempotency key that the provider was given."""
    reference: str | None
    """The provider's ID for the effect, if the handler had set it."""
    deadline_unix_ms: int | None
    """The claim's deadline, before which the call may still be on its way."""
    cluster: str | None = None
    """The ID of the cluster under which the effect began, which may be an earlier one than the guard's."""


def stable_key(cluster: str, tenant: str, principal: str, key: str) -> str:
    """Hash an operation's identity as the Rust guard does. Length prefixes keep the parts unambiguous."""
    parts = (part.encode() for part in (cluster, tenant, principal, key))
    message = b"".join(len(part).to_bytes(8, "big") + part for part in parts)
    return hashlib.sha256(b"ringfence/stable-key/1\n" + message).hexdigest()[:32]
