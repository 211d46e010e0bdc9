"""The rule's decisions, from a job's history and a conversation's receipts. This module does no I/O."""

from collections.abc import Sequence
from dataclasses import dataclass

from .._strict.records import Entry
from ._calls import Call, ToolCall, short_hash


def write_receipt(job: str, entry: Entry) -> str:
    # The order changes when a step runs again, so that an earlier receipt does not cover the new write.
    return "w" + short_hash(job, entry.name, entry.order, entry.outcome)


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
    call_id: str
    receipt: str

    @property
    def reply(self) -> str:
        return self.call_id.rpartition("#")[0]

    @property
    def order(self) -> int:
        return self.entry.order or 0

    @property
    def has_written(self) -> bool:
        if self.entry.resolution:
            return self.entry.resolution == "done"
        # A failed MCP tool or SSH command may have done part of its work.
        return self.entry.outcome in ("done", "failed")

    @property
    def has_succeeded(self) -> bool:
        entry = self.entry
        if entry.is_finished:
            return entry.outcome != "lost"
        return entry.outcome == "done" and not (entry.is_rejected or entry.resolution)

    @property
    def is_cut_off(self) -> bool:
        """Whether the call has attempted a recorded write, and has then failed or crashed."""
        entry = self.entry
        has_attempted = bool(entry.target or entry.is_stale or entry.is_rejected)
        return has_attempted and not (entry.is_finished or entry.resolution)

    def is_within(self, conversation: str) -> bool:
        """Return whether the call belongs to that conversation or to one of its sub-agents."""
        return self.call.conversation.startswith(conversation)

    def closes(self, failed: "Record") -> bool:
        if not self.has_succeeded or self.order <= failed.order:
            return False
        if self.entry.arguments == failed.entry.arguments:
            return True

        # After a 412, the model must read again, so its next write has other arguments.
        resource = failed.entry.resource or failed.entry.target
        is_same_resource = resource is not None and resource in (self.entry.resource, self.entry.target)
        is_same_tool = self.call.tool == failed.call.tool
        return failed.entry.is_stale and self.has_written and is_same_tool and is_same_resource


class Ledger:
    """The writing calls of a job, in the order in which they last ran."""

    def __init__(self, job: str, attempt: int, history: Sequence[Entry]) -> None:
        self._attempt = attempt
        self.unknown = [entry for entry in history if entry.outcome == "unknown" and not entry.resolution]
        self.records: list[Record] = []

        # A step gets a further entry when a rejection has spent its key.
        ordered = sorted(history, key=lambda each: each.order or 0)
        current = {entry.name: entry for entry in ordered}
        for entry in ordered:
            if entry.name and (tool := entry.tool) and current[entry.name] is entry:
                call = ToolCall(tool.name, tool.arguments, tool.conversation)
                self.records.append(Record(entry, entry.name, call, tool.reply, write_receipt(job, entry)))

    def writes(self, conversation: str) -> list[Record]:
        return [each for each in self.records if each.has_written and each.is_within(conversation)]

    def open_calls(self, conversation: str = "") -> list[Record]:
        failed = (each for each in self.records if not each.has_succeeded and each.is_within(conversation))
        return [each for each in failed if not any(other.closes(each) for other in self.records)]

    def repeatable_calls(self, conversation: str) -> list[Record]:
        """Return the open calls that are neither stale nor partly done, and are a model's own."""
        calls = self.open_calls(conversation)
        return [each for each in calls if each.reply and not (each.has_written or each.entry.is_stale)]

    def record_of(self, call: Call) -> Record | None:
        """Return the step that this call has run, or else the open one that it repeats.

        Continuing an open step keeps its pending approval, and its key, with which a resend is recognized.
        """
        for record in reversed(self.records):
            if record.call_id == call.id and record.entry.arguments == call.digest:
                return record

        for record in self.open_calls(call.conversation):
            # Equal calls in one reply are separate writes.
            if (
                record.entry.arguments == call.digest
                and record.reply != call.reply
                and not record.has_written
            ):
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

    def rewords_unseen_failure(self, call: Call) -> bool:
        """Return whether an earlier attempt has left a call of this tool open, which the model may not know.

        Only the same arguments close that call, so the model must see them before it writes in other words.
        """
        return any(
            each.call.tool == call.tool
            and each.entry.called_in != self._attempt
            and each.reply != call.reply
            and each.receipt not in call.receipts
            for each in self.repeatable_calls(call.conversation)
        )


def latest(writes: Sequence[Record], conversation: str) -> list[Record]:
    """Return the writes of a conversation's last reply, and of each sub-agent's last reply since.

    Those were checked against the earlier writes, so their receipts stand for all of them.
    """
    last = {each.call.conversation: each for each in writes}
    since = last[conversation].order if conversation in last else 0
    replies = {each.reply for each in last.values() if each.order >= since}
    return [each for each in writes if each.reply in replies]
