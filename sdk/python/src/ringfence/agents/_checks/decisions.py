"""Decides what becomes of a call, from the history and its conversation. This module does no I/O."""

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from ..._job.advice import resolve_command
from ..._job.records import Entry
from ...errors import OutcomeUnknown
from .._common.calls import Call, ToolCall
from .._history.ledger import Ledger, Record

_IF_ASKED = "If it has only stopped to ask a person, before any effect, list that exception in `no_effect`"


@dataclass(frozen=True)
class Roles:
    reads: Collection[str]
    delegates: Collection[str]
    guarded: bool | Collection[str]
    no_effect: tuple[type[BaseException], ...] = ()

    def writes(self, tool: str) -> bool:
        return tool not in self.reads and tool not in self.delegates

    def is_guarded(self, tool: str) -> bool:
        return self.guarded if isinstance(self.guarded, bool) else tool in self.guarded


@dataclass
class AttemptState:
    """The facts about this attempt that the history lacks."""

    told: set[str] = field(default_factory=set)
    """The receipts for the states of calls that its conversations have, or were given."""
    held: dict[str, ToolCall] = field(default_factory=dict)
    """The calls that were not sent, by digest."""
    waiting: dict[tuple[str, str], Call] = field(default_factory=dict)
    """The writing calls without an outcome. One that is canceled while it waits is in no history."""
    without_effect: set[str] = field(default_factory=set)
    """The IDs of the calls whose tool has declared that it had no effect."""
    left_unknown: set[int] = field(default_factory=set)
    """The writes of earlier attempts that this one's lookups have not settled."""

    def note_unknown(self, ledger: Ledger) -> None:
        """A resend makes a write this attempt's own, so this retains that it was an earlier one's."""
        self.left_unknown.update(each.number for each in ledger.unknown if each.attempt < ledger.attempt)

    def note_held(self, call: Call) -> None:
        self.held[call.digest] = call.summary

    def note_start(self, call: Call) -> None:
        """From here on, the history shows whether a call with these arguments has succeeded."""
        self.without_effect.discard(call.id)
        self.held.pop(call.digest, None)
        for key in self.waiting.copy():
            if key[1] == call.digest:
                self.waiting.pop(key, None)


class Decision(NamedTuple):
    action: Literal["send", "replay", "hold", "block"]
    record: Record | None = None
    """The step to continue or to replay, or the one whose unknown write blocks the call."""


def decide_write(ledger: Ledger, call: Call, roles: Roles, state: AttemptState) -> Decision | OutcomeUnknown:
    """An error ends the agent, because the model can do nothing about it."""
    if error := unguarded_failure(ledger, roles, state):
        return error

    record = ledger.record_of(call)
    if record and record.has_succeeded:
        if not ledger.may_replay(record):
            return Decision("hold")
        # Otherwise, the tool runs again to rebuild a result that a crash or an interrupt has cut off.
        if record.entry.is_finished:
            return Decision("replay", record)

    # Only a resend can settle an unknown write, and that needs a call with a target.
    for entry in ledger.unknown:
        owner = next((each for each in ledger.records if entry in each.entries), None)
        if not (owner and entry.target):
            return unknown_write(ledger, entry, state)
        if owner is not record:
            return Decision("block", owner)

    return Decision("send", record) if ledger.has_seen_writes(call) else Decision("hold")


def unguarded_failure(ledger: Ledger, roles: Roles, state: AttemptState) -> OutcomeUnknown | None:
    """The outcome of a recorded write does not show what else an unguarded tool has done, or omitted."""
    for record in ledger.records:
        had_no_effect = record.call_id in state.without_effect and record.entry.outcome == "not_done"
        if record.is_cut_off and not (had_no_effect or roles.is_guarded(record.call.tool)):
            return OutcomeUnknown(
                f"{_needs_person(ledger, record.entry)}. If {record.call.tool!r} writes only through a "
                f"guard, the gateway or a run-once function, list it in `guarded` instead. {_IF_ASKED}"
            )
    return None


def unknown_write(ledger: Ledger, entry: Entry, state: AttemptState) -> OutcomeUnknown:
    # A guard can rule out a late send only once a takeover has fenced the attempt that sent it.
    if entry.target and not entry.operation and entry.number not in state.left_unknown:
        return OutcomeUnknown(
            f"the call {entry.name!r} may have taken effect, so this attempt cannot write or finish; "
            "retry the job, whose next attempt finds that out"
        )
    error = _needs_person(ledger, entry)
    return error if entry.target else OutcomeUnknown(f"{error}. {_IF_ASKED}")


def _needs_person(ledger: Ledger, entry: Entry) -> OutcomeUnknown:
    command = resolve_command(ledger.job, str(entry.name), "--done")
    return OutcomeUnknown(
        f"the call {entry.name!r} may have taken effect, so the job cannot write or finish; check its "
        f"target, and run {command}, or the same with `--again`"
    )
