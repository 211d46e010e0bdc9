"""The rule without `allow_unapplied`, as its differences from the current one.

Every failed call blocks `finish` until a later call closes it, or the program dismisses it.
"""

from collections.abc import Collection, Sequence

from ..._job.records import Begin, Entry
from ..._transport.session import Session
from .._checks.conflicts import Conflicts
from .._checks.finishing import AWAITS_APPROVAL, Finishing
from .._common.calls import Call, FailedCall, ToolCall, UnappliedCall
from .._common.failures import FORBIDDEN, OTHER, PENDING
from .._history.ledger import Ledger, Record
from .._history.table import Row
from .holds import Holds
from .steps import Steps


def is_refusal(call: FailedCall) -> bool:
    """Return whether a call of a guarded tool was definitely refused, and has had no effect.

    Without `allow_unapplied`, pass this to `finish` as `dismiss`. It accepts the service's own 400, 404, 410
    and 422, an invalid command, a denial, `Refused`, and a tool's own `ModelRetry` before any write.
    """
    return call._is_refusal


class SupersededLedger(Ledger):
    def _ends(self, later: Record, failed: Record) -> bool:
        if later.repeats(failed):
            return True
        is_same_tool = later.order > failed.order and later.call.tool == failed.call.tool
        if not (is_same_tool and failed.is_stale) or failed.has_written:
            return False

        # After a 412, the model must read again, so its next write has other arguments. If that one is
        # refused or awaits approval, it stays open in place of the stale one.
        is_redone = (
            (later.has_succeeded and later.has_written) or later.is_refused or later.failure.kind == PENDING
        )
        return is_redone and not later.subjects.isdisjoint(failed.subjects)

    def may_write(self, call: Call) -> bool:
        """Only the same arguments close an open call, so the model must see it before it rewords it."""
        rewords_unseen_failure = not self.record_of(call) and any(
            each.call.tool == call.tool
            and each.entry.called_in != self.attempt
            and each.reply not in ("", call.reply)
            and each.receipt not in call.receipts
            and each.may_continue
            and not (each.is_stale or each.is_refused)
            for each in self.open_calls(call.conversation)
        )
        return super().may_write(call) and not rewords_unseen_failure


class SupersededFinishing(Finishing):
    def _blocks(self, row: Row, ledger: Ledger, answered: Collection[str]) -> bool:
        return True

    def _failed_call(self, row: Row) -> FailedCall:
        """Only a denial changes what a program may dismiss."""
        if row.state == "denied":
            return super()._failed_call(row)
        record = row.record
        return record.failed_call(
            PENDING if row.state == "pending" else record.failure.kind, record.is_refused
        )

    def _advice(self, calls: list[FailedCall], rows: list[Row]) -> str:
        if any(call.approval == "pending" for call in calls):
            return AWAITS_APPROVAL
        return (
            "; have the agent read again and redo a change that was stale, and repeat any other call with "
            "the same arguments, or pass `dismiss=ringfence.agents.is_refusal` if the job can do without the "
            "calls that were definitely refused. With `allow_unapplied=True`, a retry can give a call up"
        )

    def result(self, unapplied: Sequence[UnappliedCall]) -> Sequence[ToolCall]:
        """The program has seen the other calls in `dismiss`."""
        return list(self._state.held.values())


class SupersededHolds(Holds):
    _holds_first_reply = False

    def _receipt_of(self, row: Row) -> str:
        return row.record.receipt


class SupersededSteps(Steps):
    is_superseded, ledger_type = True, SupersededLedger

    def _stored_kind(self, kind: str) -> str:
        # Only a repetition can finish the job, so the model must not be told to give up.
        return OTHER if kind == FORBIDDEN else kind

    def _may_miss_outage(self) -> bool:
        return False

    async def _responses(self, session: Session, entries: list[Entry]) -> dict[int, str]:
        """A program can depend on the gateway's responses, which its model has always been given."""
        responses = await self._job.responses(session, [each for each in entries if each.operation])
        return {number: each.text for number, each in responses.items()}

    async def reopen_unread(self, session: Session, ledger: Ledger, conflicts: Conflicts) -> bool:
        """A write to the same URL closes a conflict, even one on other rows. Move it behind that write."""
        closed = [
            each for each in ledger.records if conflicts.awaits_read(each) and each not in ledger.open_calls()
        ]
        for each in closed:
            await self._record_open(
                session, Begin(each.step, each.entry.arguments or "", tool=each.entry.tool)
            )
        return bool(closed)
