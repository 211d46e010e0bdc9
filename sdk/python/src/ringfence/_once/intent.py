"""The values that describe one call of a run-once function."""

import hashlib
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import rfc8785

from .._common.time import Duration
from .._common.types import Approval, Json
from .._transport.operations import error_about
from ..errors import Conflict, Error, InvalidRequest, OutcomeUnknown
from ..fingerprint import fingerprint


@dataclass(frozen=True)
class Options:
    """What all calls of one function share."""

    lease_fields: Json
    wait_s: float
    approval_wait: Duration | None
    on_approval: Callable[[Approval], object] | None
    idempotent: bool
    accept: frozenset[int]
    no_effect: tuple[type[BaseException], ...]
    unreported: dict[str, Json] = field(default_factory=dict)
    """The endings that have not reached the cluster, by operation ID. The next call reports them."""


@dataclass(frozen=True)
class Intent:
    options: Options
    slot: str
    request: Json
    """The body of the claim."""
    function: Callable[[], Any]
    result_hint: Any
    stored_slot: str | None = None
    """The text that an intent store had for the slot."""

    def __post_init__(self) -> None:
        try:
            derive_key(self.request["action"], self.slot)
            self.fingerprint("")
        except ValueError as error:
            raise InvalidRequest(f"invalid slot, resource or action: {error}") from None

    @property
    def name(self) -> str:
        """The slot's name in messages."""
        return f"{self.request['action']}/{self.slot}"

    def fingerprint(self, tenant: str) -> str:
        return fingerprint(tenant, self.request["resource"], self.request["action"], self.request["command"])

    def is_command_of(self, operation: Json) -> bool:
        return bool(operation["fingerprint"] == self.fingerprint(operation["tenant"]))

    def conflict(self, problem: Json | None = None) -> Conflict:
        message = f"slot {self.name!r} was used with other arguments; repeat them, or use a new slot"
        return Conflict(f"fingerprint_conflict: {message}", code="fingerprint_conflict", problem=problem)


def derive_key(first: str, second: str) -> str:
    """Return the key for an action and a slot, or for the successor of a key and its canceled operation."""
    return "once-" + hashlib.sha256(rfc8785.dumps([first, second])).hexdigest()


def unknown(operation: Json) -> Error:
    message = (
        "may have taken effect; check the target, then resolve it. If its function has raised an exception "
        "that always comes before the effect, also list that in `no_effect`"
    )
    return error_about(operation, OutcomeUnknown, message)
