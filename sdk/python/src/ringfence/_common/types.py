"""Request values, and the shapes of the most used responses. `/openapi.json` has all fields."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Literal, TypedDict

from ..errors import InvalidRequest

Json = dict[str, Any]
Ending = Literal["succeeded", "failed"]


@dataclass(frozen=True)
class Scope:
    """An entry of a write set.

    Attributes:
        scope: A resource ID, or a subtree such as `config/eu/**`.
        mode: `exclusive` overlaps with nothing. `shared` allows no writes and overlaps with `shared`.
            `optimistic` is for writers that rely on version checks, and overlaps with `optimistic`.
        actions: The actions that the lease allows. Default: any.
    """

    scope: str
    mode: Literal["exclusive", "shared", "optimistic"] = "exclusive"
    actions: Sequence[str] | None = None


WriteSet = str | Scope | Sequence[str | Scope]


class OneOf:
    """A pool: 1 to 256 scopes, of which a lease or a job needs any one. A write set can have one pool.

    The cluster grants the first free member together with the other scopes, and `lease.chosen` names it. A
    semaphore is a pool of numbered slots, such as `OneOf("builds/1", "builds/2")`.

    Args:
        members: The scopes, in order of preference. A string is an exclusive scope.
    """

    _count = 1

    def __init__(self, *members: WriteSet) -> None:
        self._members = [entry for each in members for entry in entries(each)]
        if not self._members:
            raise InvalidRequest(f"the pool is empty; pass at least one scope to {type(self).__name__}")

    def __repr__(self) -> str:
        return f"OneOf({', '.join(repr(member['scope']) for member in self._members)})"


class SomeOf(OneOf):
    """A pool of which a lease or a job needs several members, such as two of eight GPUs.

    The cluster grants them together or not at all, and `lease.members` names them.

    Args:
        count: The number of members to grant.
        members: As for `OneOf`.
    """

    def __init__(self, count: int, *members: WriteSet) -> None:
        super().__init__(*members)
        self._count = count

    def __repr__(self) -> str:
        return f"SomeOf({self._count}, {', '.join(repr(member['scope']) for member in self._members)})"


PooledWriteSet = str | Scope | OneOf | Sequence[str | Scope | OneOf]


class Operation(TypedDict, total=False):
    """One intended write, as the cluster records it.

    Attributes:
        id: The operation's ID.
        key: The idempotency key of its claim.
        state: How far it has got. `unknown` means that it may have taken effect.
        outcome: In the response to a claim, whether it is new, or was found by its key or business key.
        resource: The resource that it writes.
        action: The action on that resource.
        command: The description of the write that policies and approvers see.
        fingerprint: The digest that identifies the write.
        expected_version: The version that the write is based on.
        business_key: The key that deduplicates it across principals.
        approval: The ID of its approval, if it needs one.
        summary: The changes that a guard has shown to the approver. Absent if it has named none.
        executor: The run and lease that started it.
        result: The reported `status`, `body` and `reference`.
        detail: The reason for its state, such as a cancellation.
        cancel_reason: Why it was canceled, as a code such as `approval_expired`. A gateway write without a
            key that was rejected has `not_sent` or `stale_read`, and the cause in `detail`.
        other_resources: Further resources that a gateway request writes. Absent if there are none.
        sources: Resources that a gateway request reads, such as the source of a copy. Absent if there are
            none.
        settles_at: The time at which a gateway write of unknown outcome stops blocking other writes.
        is_settled: Whether the outcome is still unknown, but the operation blocks no other write. Absent
            if false.
        check: The findings of the gateway's check for lost updates: `unseen_change`, `conflict` and
            `skipped`. Absent if there are none.
        upstream_key: The idempotency key that the gateway sent to the upstream. Absent unless it is the
            client's own.
    """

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
    summary: Json
    executor: Json | None
    result: Json | None
    detail: str | None
    cancel_reason: str
    other_resources: list[str]
    sources: list[str]
    settles_at: str
    is_settled: bool
    check: Json
    upstream_key: str


class Approval(TypedDict, total=False):
    """A request for an approver's decision.

    Attributes:
        id: The approval's ID.
        state: The decision, or the reason that it no longer applies.
        operation_id: The operation that needs it.
        requested_by: The principal that requested it.
        resource: The operation's resource.
        action: The operation's action.
        command: The operation's command.
        effect: A description of the write for the approver.
        fingerprint: The digest to pass to `approve`.
        reason: The approver's reason for a denial.
        statement: The signed statement for the target, if the caller may use it.
    """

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


class Plan(TypedDict):
    """The conflicts among named write sets.

    Attributes:
        waves: Groups of job names, in order. The jobs of one group can run at the same time.
        conflicts: The pairs that overlap.
        conflicts_truncated: Whether there are more conflicts than are listed.
        blocked: The jobs that conflict with live leases.
    """

    waves: list[list[str]]
    conflicts: list[Json]
    conflicts_truncated: bool
    blocked: list[Json]


def present(**fields: Any) -> Json:
    return {name: value for name, value in fields.items() if value is not None}


def grant_field(grant: bool) -> Json:
    return {} if grant else {"grant": False}


def strings(values: Iterable[str] | None) -> list[str] | None:
    """Return a list, without splitting a single string into characters."""
    if values is None:
        return None
    return [values] if isinstance(values, str) else list(values)


def _items(write_set: PooledWriteSet) -> list[str | Scope | OneOf]:
    return [write_set] if isinstance(write_set, str | Scope | OneOf) else list(write_set)


def _entry(item: str | Scope | OneOf) -> Json:
    if isinstance(item, OneOf):
        raise InvalidRequest(
            f"{item!r} is a pool, which only a lease or a job can have; name one member instead"
        )
    scope = item if isinstance(item, Scope) else Scope(item)
    return present(scope=scope.scope, mode=scope.mode, actions=strings(scope.actions))


def entries(write_set: WriteSet) -> list[Json]:
    return [_entry(item) for item in _items(write_set)]


def write_set_fields(*write_sets: PooledWriteSet) -> Json:
    """Return a request's `write_set`, and its `pool` and `pool_count` if it has those."""
    items = [item for write_set in write_sets for item in _items(write_set)]
    pools = [item for item in items if isinstance(item, OneOf)]
    if len(pools) > 1:
        raise InvalidRequest(
            f"the write set has {len(pools)} pools; pass one, and lease the others separately"
        )
    fixed = [_entry(item) for item in items if not isinstance(item, OneOf)]
    if not pools:
        return {"write_set": fixed}
    count = pools[0]._count
    return present(write_set=fixed, pool=pools[0]._members, pool_count=None if count == 1 else count)
