"""The table that says which calls keep a job from finishing. This module does no I/O.

It compares no versions, and never asks which call has replaced which, because both would need a guess.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import Literal

from ..._common.types import Json
from .._common import receipts as _receipts
from .._common.calls import State, short_hash
from .._common.failures import DENIED, FORBIDDEN, PENDING, REFUSED
from .ledger import Ledger, Record


class Blocks(Enum):
    NO = auto()
    YES = auto()
    UNTIL_READ = auto()
    UNTIL_TOLD = auto()


TABLE: Mapping[State, tuple[Blocks, Blocks]] = {
    "refused": (Blocks.NO, Blocks.NO),
    "denied": (Blocks.NO, Blocks.NO),
    "unknown": (Blocks.YES, Blocks.YES),
    "half_done": (Blocks.YES, Blocks.YES),
    "pending": (Blocks.YES, Blocks.YES),
    "conflict": (Blocks.UNTIL_READ, Blocks.UNTIL_TOLD),
    "failed": (Blocks.YES, Blocks.UNTIL_TOLD),
    "expired": (Blocks.YES, Blocks.UNTIL_TOLD),
    "approved": (Blocks.YES, Blocks.UNTIL_TOLD),
}
"""Whether a call blocks in the attempt that last sent it, and in a later attempt."""


@dataclass(frozen=True)
class Request:
    """The request for approval of one write, as the cluster shows it now."""

    state: Literal["pending", "approved", "denied", "expired", "failed"]
    """`failed` is a write that has failed after its approval, or has needed none."""
    approval: str | None = None
    reason: str | None = None
    """The approver's reason for a denial."""


@dataclass(frozen=True)
class Row:
    """A call that was not applied."""

    record: Record
    state: State
    approvals: tuple[str, ...] = ()
    """The IDs of its pending requests, if the cluster has named them."""
    reason: str | None = None
    """The reason of an approver who has denied one of its writes."""

    @property
    def receipt(self) -> str:
        """Proves that a conversation was shown the call in this state."""
        return _receipts.TOLD + short_hash(self.record.receipt, self.state)[:10]


def reread_receipt(record: Record) -> str:
    """Return the proof that a conversation has read the resource of a conflict again."""
    return _receipts.TOLD + short_hash(record.receipt, "read")[:10]


def operations_of(record: Record) -> list[str]:
    """Return the operations that decide a call's state. A later rejection overrules its request."""
    if record.is_conflict or record.failure.kind in (REFUSED, FORBIDDEN, DENIED):
        return []
    return _unwritten_operations(record)


def operations_to_read(record: Record) -> list[str]:
    """Return the operations that `row_of` needs. Those of a denied call have only its reason to add."""
    return _unwritten_operations(record) if record.failure.kind == DENIED else operations_of(record)


def _unwritten_operations(record: Record) -> list[str]:
    unwritten = (each for each in record.entries if each.outcome == "not_done")
    return list(filter(None, (each.approval_operation or each.operation for each in unwritten)))


def request_of(operation: Json, approval_state: str | None) -> Request:
    """`approval_state` is that of the operation's approval, and matters only while the operation waits."""
    if operation.get("cancel_reason") == "approval_denied":
        return Request("denied")
    if not awaits_approval(operation):
        return Request(
            "expired" if operation.get("approval") and operation["state"] == "canceled" else "failed"
        )

    if approval_state == "pending":
        return Request("pending", operation["approval"])
    if approval_state == "denied":
        return Request("denied")
    # An operation still waits after its approval has been superseded.
    return Request("approved" if approval_state in ("approved", "consumed") else "expired")


def awaits_approval(operation: Json) -> bool:
    return bool(operation.get("approval")) and operation["state"] in ("awaiting_approval", "queued")


def row_of(record: Record, requests: Mapping[str, Request]) -> Row:
    """`requests` are by operation."""
    own = [requests[each] for each in operations_of(record) if each in requests]
    approvals = tuple(each.approval for each in own if each.state == "pending" and each.approval)
    reasons = (requests[each].reason for each in operations_to_read(record) if each in requests)
    reason = next(filter(None, reasons), None)
    return Row(record, _state_of(record, {each.state for each in own}), approvals, reason)


def _state_of(record: Record, requests: Collection[str]) -> State:
    kind = record.failure.kind
    if any(each.outcome == "unknown" and not each.resolution for each in record.entries):
        return "unknown"
    # A stored history can lack the operation of a write to a guard.
    if "pending" in requests or (kind == PENDING and not requests):
        return "pending"
    # A record without a reply stands for the rest of a call that has already written.
    if record.has_written or not record.reply:
        return "half_done"

    if record.is_conflict:
        return "conflict"
    # A write that a restore has lost is still owed, whatever became of the call's other steps.
    if any(each.outcome == "lost" for each in record.entries):
        return "failed"
    if kind in (REFUSED, FORBIDDEN):
        return "refused"
    if "approved" in requests:
        return "approved"
    if "expired" in requests:
        return "expired"
    return "denied" if kind == DENIED or set(requests) == {"denied"} else "failed"


def is_shown(row: Row, receipts: Collection[str]) -> bool:
    if row.receipt in receipts:
        return True
    # A model that has left an approval unused has given its call up, even if another write then voids it.
    if row.state == "expired":
        return Row(row.record, "approved").receipt in receipts
    return row.state == "conflict" and reread_receipt(row.record) in receipts


def blocks(row: Row, ledger: Ledger, receipts: Collection[str]) -> bool:
    """`receipts` are those of the results to which a model has replied."""
    is_earlier = row.record.entry.called_in != ledger.attempt
    rule = TABLE[row.state][is_earlier]
    if rule is Blocks.UNTIL_READ:
        return reread_receipt(row.record) not in receipts and not _gateway_has_seen_read(row.record, ledger)
    if rule is Blocks.UNTIL_TOLD:
        return not is_shown(row, receipts)
    return rule is Blocks.YES


def _gateway_has_seen_read(conflict: Record, ledger: Ledger) -> bool:
    """The worker cannot tell what an MCP tool reads, but the gateway admits no write without that read."""
    return any(
        later.order > conflict.order
        and later.call.tool == conflict.call.tool
        and not later.is_conflict
        and any(each.operation for each in later.entries)
        and not later.subjects.isdisjoint(conflict.subjects)
        for later in ledger.records
    )


def awaited_approvals(blocking: Collection[Row]) -> list[str]:
    """Return the requests for which a job can pause. If anything else blocks it, its queue must retry it."""
    if not all(each.state == "pending" and each.approvals for each in blocking):
        return []
    return list(dict.fromkeys(approval for each in blocking for approval in each.approvals))
