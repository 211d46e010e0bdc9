"""The records that pass between a framework's adapter and the rule."""

import hashlib
import json
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from dataclasses import astuple, dataclass
from functools import cached_property
from typing import Any, Literal

from ...errors import Error, NoEffect, StepError

MAX_ARGUMENTS_BYTES = 4000
MAX_REASON_BYTES = 256

State = Literal[
    "refused",
    "denied",
    "conflict",
    "failed",
    "expired",
    "approved",
    "held",
    "pending",
    "half_done",
    "unknown",
]


@dataclass(frozen=True)
class ToolCall:
    """A writing call that has failed or was not sent.

    Attributes:
        tool: The name of the tool.
        arguments: The arguments as JSON text, truncated after 4,000 bytes.
        conversation: The names of the delegating tools, each followed by `/`. Empty for the main agent.
    """

    tool: str
    arguments: str
    conversation: str

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ToolCall) and astuple(self)[:3] == astuple(other)[:3]


@dataclass(frozen=True, eq=False)
class FailedCall(ToolCall):
    """A writing call that has failed. It equals the `ToolCall` with the same three attributes.

    Attributes:
        status: The HTTP status with which its write was rejected, if it has one.
        approval: `pending` if the write awaits an approver, and `denied` if a person or a rule has denied it.
    """

    status: int | None = None
    approval: Literal["pending", "denied"] | None = None


Dismiss = Callable[[FailedCall], bool | Awaitable[bool]]


@dataclass(frozen=True, eq=False)
class UnappliedCall(ToolCall):
    """A writing call that a job has not applied. It equals the `ToolCall` with the same three attributes.

    Attributes:
        state: The reason. It is `refused`, `denied`, `conflict`, `failed` (throttled, lost or crashed),
            `expired` (its request for approval, also if superseded), `approved` (but not sent again) or
            `held` (never sent). A call that `dismiss` has accepted can also be `pending` or `half_done`.
        status: The HTTP status with which its write was rejected, if it has one.
        later_writes: The job's later calls that have written the same resource, and may have replaced this
            one. Empty if the call has sent no write, because its resource is then not known.
        reason: The approver's text, if a person has denied one of its writes.
    """

    state: State = "held"
    status: int | None = None
    later_writes: tuple[ToolCall, ...] = ()
    reason: str | None = None


class Refused(NoEffect):
    """Raise this in a writing tool that has had no effect, and that would never accept these arguments.

    The model gets the message, and the call counts as refused. After an outage, it counts as failed instead.
    """

    code = "refused"


class Unfinished(Error):
    """An agent's job cannot finish yet. The worker still holds it, so the agent can continue."""

    code = "job_unfinished"
    calls: Sequence[FailedCall] = ()
    """The calls that block the job. Empty if the agent's run has not ended."""
    approvals: Sequence[str] = ()
    """The IDs of the requests to pause for, if every one of `calls` awaits an approver. Otherwise empty."""


@dataclass(frozen=True)
class Call:
    """One call in a model's reply. `receipts` are those of its conversation before that reply."""

    tool: str
    arguments: Any
    reply: str
    position: int
    receipts: Sequence[str]
    conversation: str = ""
    delegation: str = ""
    """The ID of the call that runs this one's agent. Empty for the main agent."""

    @property
    def id(self) -> str:
        return f"{self.reply}#{self.position}"

    @cached_property
    def digest(self) -> str:
        return digest_of([self.tool, self.arguments])

    @property
    def summary(self) -> ToolCall:
        return ToolCall(self.tool, shorten(_json(self.arguments), MAX_ARGUMENTS_BYTES), self.conversation)


@dataclass(frozen=True)
class Outcome:
    """The result of a call: the tool's value, or a text of the rule in its place."""

    value: Any
    receipts: Sequence[str] = ()
    is_error: bool = False


@dataclass(frozen=True)
class Ending:
    """The receipts in the conversation of an agent's last run, before and after the model's last reply."""

    answered: Collection[str] = ()
    unanswered: Collection[str] = ()


@dataclass(frozen=True)
class Framework:
    """The conversions of a framework's results, and the exceptions with which a tool asks a person."""

    encode: Callable[[Any], Any] = lambda value: value
    decode: Callable[[Any], Any] = lambda stored: stored
    describe: Callable[[Any], str] = str
    interrupts: tuple[type[BaseException], ...] = ()
    rejects_arguments: Callable[[BaseException], bool] = lambda error: False
    """Whether an exception is a tool's request that the model correct its arguments."""
    answer_advice: str = ""
    """A sentence on how to flag a result that a person has given in place of a tool."""


class ErrorResult(Exception):
    """Carries a result that a tool has flagged as an error through the rule, for which it is a failure."""


def position_of(call: Any, calls: Sequence[Any], id_of: Callable[[Any], object]) -> int:
    """Find a call in its reply. A framework may have copied or edited it, and a provider may repeat IDs."""
    for matches in (
        [each is call for each in calls],
        [each == call for each in calls],
        [id_of(each) == id_of(call) for each in calls],
    ):
        if matches.count(True) == 1:
            return matches.index(True)
    raise StepError(
        f"the tool call {id_of(call)!r} has no unique position in the model's last reply; keep that reply in "
        "the conversation, and give its calls different IDs"
    )


def causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an exception and those that it was explicitly raised from."""
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__


def digest_of(value: Any) -> str:
    return f"sha256:{_sha256(value)}"


def short_hash(*parts: Any) -> str:
    return _sha256(parts)[:16]


def shorten(text: str, limit_bytes: int) -> str:
    data = text.encode(errors="replace")
    return data[:limit_bytes].decode(errors="ignore") + ("…" if len(data) > limit_bytes else "")


def _json(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False, sort_keys=True, separators=(",", ":"), default=str)


def _sha256(value: Any) -> str:
    return hashlib.sha256(_json(value).encode(errors="surrogatepass")).hexdigest()
