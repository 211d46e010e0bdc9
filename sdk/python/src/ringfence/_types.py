"""Request values, and the shapes of the most used responses. `/openapi.json` has all fields."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Literal, TypedDict

Json = dict[str, Any]
Ending = Literal["succeeded", "failed"]


@dataclass(frozen=True)
class Scope:
    """An entry of a write set. Without `actions`, it allows any action."""

    scope: str
    mode: Literal["exclusive", "shared", "optimistic"] = "exclusive"
    actions: Sequence[str] | None = None


WriteSet = str | Scope | Sequence[str | Scope]


class Operation(TypedDict, total=False):
    id: str
    key: str
    state: Literal["awaiting_approval", "queued", "running", "unknown", "succeeded", "failed", "canceled"]
    outcome: Literal["created", "replayed", "reused"] | None
    resource: str
    action: str
    command: Any
    fingerprint: str
    expected_version: str | None
    business_key: str | None
    approval: str | None
    steps: list[Json]
    step_keys: list[Json]
    executor: Json | None
    result: Json | None
    detail: str | None


class Approval(TypedDict, total=False):
    id: str
    state: Literal["pending", "approved", "consumed", "denied", "expired", "superseded"]
    operation_id: str
    requested_by: str
    resource: str
    action: str
    command: Any
    effect: str
    fingerprint: str
    reason: str | None
    statement: str | None
    step_statements: list[Json]


class Plan(TypedDict):
    waves: list[list[str]]
    conflicts: list[Json]
    conflicts_truncated: bool
    blocked: list[Json]


def present(**fields: Any) -> Json:
    return {name: value for name, value in fields.items() if value is not None}


def strings(values: Iterable[str] | None) -> list[str] | None:
    """Return a list, without splitting a single string into characters."""
    if values is None:
        return None
    return [values] if isinstance(values, str) else list(values)


def entries(write_set: WriteSet) -> list[Json]:
    items = [write_set] if isinstance(write_set, str | Scope) else write_set
    scopes = (item if isinstance(item, Scope) else Scope(item) for item in items)
    return [present(scope=each.scope, mode=each.mode, actions=strings(each.actions)) for each in scopes]
