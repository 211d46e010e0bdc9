"""A job's history as its writing calls, and what a conversation has seen of them. This module does no I/O."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import astuple, dataclass
from typing import Any

from ..._job.records import Entry
from .._common.calls import Call, FailedCall, ToolCall, short_hash
from .._common.failures import SLOT_USED, STALE, UNREAD, Failure
from .._conversation.versions import tag
from .label import Label


def write_receipt(job: str, entry: Entry, parts: Iterable[Entry] = ()) -> str:
    # The order changes when a step runs again, so that an earlier receipt does not cover the new write.
    progress = [] if entry.is_finished else [each.outcome for each in parts]
    return "w" + short_hash(job, entry.name, entry.order, entry.outcome, *progress)


def has_written(entry: Entry) -> bool:
    if entry.resolution:
        return entry.resolution == "done"
    # A failed MCP tool or SSH command may have done part of its work.
    return entry.outcome in ("done", "failed")


def read_receipt(job: str, conversation: str, start: int, end: int) -> str:
    return f"r{short_hash(job, conversation)}-{start}-{end}"


def read_windows(job: str, call: Call) -> list[tuple[int, int]]:
    """Return the windows of the reads in the call's own conversation, oldest first."""
    prefix = f"r{short_hash(job, call.conversation)}-"
    parts = (each.split("-") for each in call.receipts if each.startswith(prefix))
    return sorted({(int(start), int(end)) for _, start, end in parts})


@dataclass(frozen=True, eq=False)
class Record:
    """The step of a writing call, with the ID of the call that last ran it."""

    entry: Entry
    step: str
    call: ToolCall
    label: Label
    receipt: str
    parts: Mapping[str, Entry]
    """The steps that the tool has named."""

    @property
    def entries(self) -> list[Entry]:
        return [*self.parts.values(), self.entry]

    @property
    def call_id(self) -> str:
        return self.label.call_id

    @property
    def failure(self) -> Failure:
        statuses = (each.status for each in self.entries if each.status and each.outcome != "done")
        return self.label.failure or Failure(status=next(statuses, None))

    @property
    def is_stale(self) -> bool:
        return self.failure.kind == STALE or any(each.is_stale for each in self.entries)

    @property
    def is_conflict(self) -> bool:
        return self.is_stale or self.failure.kind == UNREAD

    @property
    def is_refused(self) -> bool:
        return self.failure.is_final and all(each.outcome == "not_done" for each in self.entries)

    @property
    def has_found_slot_used(self) -> bool:
        return self.has_succeeded and self.failure.kind == SLOT_USED

    @property
    def may_continue(self) -> bool:
        """Whether the call can run again without repeating a write. Its named steps are replayed."""
        return not has_written(self.entry) or bool(self.parts and not self.entry.is_finished)

    @property
    def subjects(self) -> set[str]:
        """Digests of what the call has tried to write."""
        names = (each.resource or each.target for each in self.entries)
        return {*self.failure.subjects, *(tag(name) for name in names if name)}

    @property
    def reply(self) -> str:
        return self.call_id.rpartition("#")[0]

    @property
    def order(self) -> int:
        return self.entry.order or 0

    @property
    def has_written(self) -> bool:
        return any(map(has_written, self.entries))

    @property
    def has_succeeded(self) -> bool:
        entry = self.entry
        if entry.is_finished:
            return all(each.outcome != "lost" for each in self.entries)
        return entry.outcome == "done" and not (entry.is_rejected or entry.resolution or self.parts)

    @property
    def is_cut_off(self) -> bool:
        """Whether the call has tried a recorded write, and has then failed or crashed."""
        entry = self.entry
        has_tried = bool(entry.target or entry.is_stale or entry.is_rejected)
        return has_tried and not (entry.is_finished or entry.resolution)

    def is_within(self, conversation: str) -> bool:
        """Return whether the call belongs to that conversation or to one of its sub-agents."""
        return self.call.conversation.startswith(conversation)

    def repeats(self, failed: "Record") -> bool:
        """Return whether this is a later success with the same arguments."""
        is_equal = self.has_succeeded and self.entry.arguments == failed.entry.arguments
        # A half-done call is completed only by its own steps.
        has_steps_left = failed.parts and failed.has_written and failed.may_continue
        return self.order > failed.order and is_equal and not has_steps_left

    def failed_call(self, state: str) -> FailedCall:
        approval: Any = state if state in ("pending", "denied") else None
        tool, arguments, conversation = astuple(self.call)
        return FailedCall(tool, arguments, conversation, self.failure.status, approval)


class Ledger:
    """The writing calls of a job, in the order in which they last ran."""

    def __init__(self, job: str, attempt: int, history: Sequence[Entry]) -> None:
        self.job, self.attempt, self._history = job, attempt, history
        self.unknown = [entry for entry in history if entry.outcome == "unknown" and not entry.resolution]
        self.records: list[Record] = []

        # A step gets a further entry when a rejection has spent its key.
        ordered = sorted(history, key=lambda each: each.order or 0)
        current = {entry.name: entry for entry in ordered}
        parts: dict[str, list[Entry]] = {}
        calls = []
        for entry in ordered:
            if entry.name and (tool := entry.tool) and current[entry.name] is entry:
                label = Label.parse(tool.reply)
                if label.part_of:
                    parts.setdefault(label.part_of, []).append(entry)
                else:
                    calls.append((entry, ToolCall(tool.name, tool.arguments, tool.conversation), label))

        for entry, call, label in calls:
            step = str(entry.name)
            own = {str(each.name)[len(step) + 1 :]: each for each in parts.get(short_hash(step), ())}
            self.records.append(
                Record(entry, step, call, label, write_receipt(job, entry, own.values()), own)
            )

    def writes(self, conversation: str) -> list[Record]:
        return [each for each in self.records if each.has_written and each.is_within(conversation)]

    def last_operations(self, record: Record) -> list[str]:
        """Return the last operation of each step of a call, which can belong to a key that is spent."""
        found = ((each.name, each.approval_operation or each.operation) for each in self._history)
        steps = {each.name for each in record.entries}
        return list({step: operation for step, operation in found if operation and step in steps}.values())

    def open_calls(self, conversation: str = "") -> list[Record]:
        failed = (each for each in self.records if not each.has_succeeded and each.is_within(conversation))
        return [each for each in failed if not any(self._ends(other, each) for other in self.records)]

    def _ends(self, later: Record, failed: Record) -> bool:
        """Return whether `later` is a repetition that could not continue the failed call's own step.

        Otherwise the two are equal calls of one reply, which are separate writes.
        """
        is_out_of_reach = not (failed.may_continue and failed.is_within(later.call.conversation))
        return later.repeats(failed) and is_out_of_reach

    def record_of(self, call: Call) -> Record | None:
        """Return the step that this call has run, or else the open one that it repeats.

        Continuing an open step keeps its pending approval, and its key, with which a resend is recognized.
        """
        for record in reversed(self.records):
            if record.call_id == call.id and record.entry.arguments == call.digest:
                return record

        for record in self.open_calls(call.conversation):
            # Equal calls in one reply are separate writes.
            if record.entry.arguments == call.digest and record.reply != call.reply and record.may_continue:
                return record
        return None

    def may_replay(self, record: Record) -> bool:
        """Return whether a call has succeeded, and no other reply of its conversation has written since.

        If a provider repeats its IDs, the last call of "stop, start, stop" can look exactly like the first.
        """
        conversation = record.call.conversation
        return record.has_succeeded and not any(
            each.order > record.order
            and each.call.conversation == conversation
            and each.reply != record.reply
            for each in self.writes(conversation)
        )

    def has_seen_writes(self, call: Call, is_delegation: bool = False) -> bool:
        others = [each for each in self.writes(call.conversation) if each.reply != call.reply]
        if is_delegation:
            # The sub-agents of one reply work side by side, and continue after an interrupt.
            others = [each for each in others if not each.reply.startswith(f"{call.reply}/")]
        return {each.receipt for each in latest(others, call.conversation)} <= set(call.receipts)


def latest(writes: Sequence[Record], conversation: str) -> list[Record]:
    """Return the writes of a conversation's last reply, and of each sub-agent's last reply since.

    Those were checked against the earlier writes, so their receipts stand for all of them.
    """
    last = {each.call.conversation: each for each in writes}
    since = last[conversation].order if conversation in last else 0
    replies = {each.reply for each in last.values() if each.order >= since}
    return [each for each in writes if each.reply in replies]
