"""The records of a job's history, with the names that the cluster gives their fields."""

from dataclasses import dataclass, fields, is_dataclass
from typing import Any, Literal, TypeVar

from .._common.types import Json
from .._keys.route import SELECTS, UNGUARDED, Route

T = TypeVar("T")
Outcome = Literal["done", "not_done", "unknown", "failed", "lost"]
FindingKind = Literal["done", "rejected", "spent", "absent", "lost"]


@dataclass(frozen=True)
class ToolCall:
    """The tool call of a model that a step stands for."""

    name: str
    conversation: str = ""
    reply: str = ""
    arguments: str = ""


@dataclass(frozen=True)
class Begin:
    """The call of a step. `arguments` is a digest."""

    step: str
    arguments: str
    undoes: str | None = None
    rerunnable: bool = False
    tool: ToolCall | None = None
    reads: list[tuple[int, int]] | None = None
    unguarded: bool = False


@dataclass(frozen=True)
class Write:
    """A write that is about to be sent."""

    step: str | None = None
    key: str | None = None
    name: str | None = None
    target: str | None = None
    route: Route | None = None


@dataclass(frozen=True)
class Finding:
    """Evidence about one send of a write."""

    number: int
    sends: int
    kind: FindingKind
    status: int | None = None
    guard: str | None = None


@dataclass(frozen=True)
class End:
    """The end of a step's function."""

    step: str
    result: str | None = None
    finding: Finding | None = None
    stale: str | None = None
    no_effect: bool = False
    read_positions: str | None = None


@dataclass(frozen=True)
class Entry:
    """A step, or a write of a resumed attempt."""

    number: int
    key: str
    outcome: Outcome
    name: str | None = None
    target: str | None = None
    old_target: str | None = None
    """The target that the cluster has, if the service has moved since."""
    route: Route | None = None
    operation: str | None = None
    approval_operation: str | None = None
    resource: str | None = None
    attempt: int = 0
    called_in: int | None = None
    status: int | None = None
    sends: int = 0
    guard: str | None = None
    undoes: int | None = None
    undone_by: int | None = None
    resolution: Literal["done", "again"] | None = None
    tool: ToolCall | None = None
    arguments: str | None = None
    order: int = 0
    is_in_flight: bool = False
    is_finished: bool = False
    is_rejected: bool = False
    is_stale: bool = False

    @classmethod
    def parse(cls, body: Json) -> "Entry":
        route, tool = body.get("route"), body.get("tool")
        return _parse(
            cls, body, route=Route.parse(route) if route else None, tool=tool and _parse(ToolCall, tool)
        )

    @property
    def label(self) -> str:
        """The entry's name on a command line."""
        return self.name if self.name and self.called_in else str(self.number)

    @property
    def is_unwritten(self) -> bool:
        return self.outcome in ("not_done", "lost")

    @property
    def is_unguarded(self) -> bool:
        """Whether the write has succeeded at a route without a guard."""
        return not self.is_unwritten and bool(self.route and self.route.has(UNGUARDED))

    @property
    def is_missing(self) -> bool:
        """Whether this is a named, resumed write that no lookup has found. A status can mean a spent key."""
        is_resumed = bool(self.name) and not (self.called_in or self.operation or self.resolution)
        is_out_of_reach = self.outcome == "unknown" and bool(self.route and self.route.has(SELECTS))
        return is_resumed and (self.is_unwritten or is_out_of_reach) and self.status is None

    def target_to_record(self, target: str | None) -> str | None:
        """The cluster accepts no other target for a write that may have taken effect."""
        is_resend = target == self.target and not self.is_unwritten
        return self.old_target if self.old_target and is_resend else target

    def finding(self, kind: FindingKind, status: int | None = None, guard: str | None = None) -> Finding:
        return Finding(self.number, self.sends, kind, status, guard)


@dataclass(frozen=True)
class Attention:
    """The reason that a job needs a person."""

    cause: str
    step: str | None = None


@dataclass(frozen=True)
class JobRecord:
    history: list[Entry]
    may_be_incomplete: bool
    was_resumed: bool
    attention: Attention | None

    @classmethod
    def parse(cls, body: Json) -> "JobRecord":
        return cls(
            [Entry.parse(each) for each in body["history"]],
            body["may_be_incomplete"],
            any(attempt["is_resumed"] for attempt in body["attempts"]),
            _parse(Attention, body["attention"]) if body.get("attention") else None,
        )


@dataclass(frozen=True)
class Update:
    """The cluster's response to an event."""

    entry: Entry | None = None
    result: str | None = None
    mark: int = 0
    reset: list[str] | None = None
    blocked_by: list[str] | None = None
    read_positions: str | None = None

    @classmethod
    def parse(cls, body: Json) -> "Update":
        return _parse(cls, body, entry=body.get("entry") and Entry.parse(body["entry"]))


def _parse(kind: type[T], body: Json, **parsed: object) -> T:
    """Ignore the fields that a later release adds."""
    known = kind.__annotations__
    return kind(**{name: value for name, value in (body | parsed).items() if name in known})


def to_json(value: Any) -> Any:
    """Leave out the fields that are not set."""
    if isinstance(value, (str, int)):
        return value
    if isinstance(value, list):
        return [to_json(each) for each in value]
    if not is_dataclass(value):
        return value
    members = ((field.name, getattr(value, field.name)) for field in fields(value))
    return {name: to_json(each) for name, each in members if each is not None and each is not False}
