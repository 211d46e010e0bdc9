"""Answers a call that does not run with the job's earlier calls."""

from collections.abc import Awaitable, Callable
from itertools import dropwhile

from ..._job.job import HeldJob
from ..._transport.session import Session
from .._common import receipts as _receipts
from .._common.calls import Call, Outcome
from .._common.turns import Turns
from .._conversation.positions import NO_SERVICE, Positions, general_receipts
from .._history.ledger import Ledger, Record, latest, read_receipt, read_windows
from .._history.table import Row, is_shown
from . import texts
from .approvals import rows_of
from .reads import Reads
from .steps import Steps

MAX_RESULTS = 20
MAX_WINDOWS = 20
MAX_RESOURCES = 20


class Holds:
    def __init__(self, job: HeldJob, steps: Steps, reads: Reads) -> None:
        self._job, self._name, self._steps, self._reads = job, job.lease.job, steps, reads
        self._turns = Turns()
        self._first_replies: dict[str, tuple[str, bool]] = {}
        """The first reply of each conversation in this attempt, and whether it is held."""
        self._listed: dict[str, tuple[str, str]] = {}
        """For each held reply, the call that has got the list, and its text."""

    async def notice(
        self, session: Session, call: Call, read_ledger: Callable[[], Awaitable[Ledger]]
    ) -> Outcome | None:
        """Hold a conversation's first reply if it does not show the present state of every call.

        Later replies pass, or a conversation that keeps only its last results would never get further.
        """
        delegation = call.delegation
        if self._job.attempt == 1 and not delegation:
            return None

        async with self._turns.take(session.blocking):
            reply, is_held = self._first_replies.get(delegation, (call.reply, True))
            if reply != call.reply or not is_held:
                return None

            ledger = await read_ledger()
            rows = await self._unshown(session, ledger, call)
            if delegation not in self._first_replies:
                # A reply that continues from a checkpoint must replay its calls, so the next one is checked.
                if any(f"{each.reply}/".startswith(f"{call.reply}/") for each in ledger.records):
                    return None
                is_held = bool(rows) or not ledger.has_seen_writes(call)
                self._first_replies[delegation] = call.reply, is_held
            return await self._list(session, ledger, call, rows) if is_held else None

    async def hold(self, session: Session, ledger: Ledger, call: Call) -> Outcome:
        return await self._list(session, ledger, call, await self._unshown(session, ledger, call))

    async def _unshown(self, session: Session, ledger: Ledger, call: Call) -> list[Row]:
        rows = await rows_of(self._job, session, ledger.open_calls(call.conversation))
        return [each for each in rows if not is_shown(each, call.receipts)]

    async def _list(self, session: Session, ledger: Ledger, call: Call, rows: list[Row]) -> Outcome:
        self._job.debug("holding a call of %s, whose conversation lacks receipts", call.tool)
        writes, seen = ledger.writes(call.conversation), set(call.receipts)
        unseen = list(dropwhile(lambda each: each.receipt in seen, writes))
        versions = self._reads.versions(call, [])
        results, shown = await self._show(session, unseen, rows)
        text = texts.hold(unseen, results, rows, versions)

        first, listed = self._listed.get(call.reply, (call.id, text))
        if first != call.id and listed == text:
            return Outcome(texts.LISTED_ELSEWHERE)
        self._listed[call.reply] = call.id, text

        receipts = [each.receipt for each in latest(writes, call.conversation)]
        receipts += [each.receipt for each in rows]
        # A conversation that keeps only its last results would otherwise lose its reads to the hold.
        windows = read_windows(self._name, call)[-MAX_WINDOWS:]
        receipts += [read_receipt(self._name, call.conversation, *window) for window in windows]
        receipts += versions.report(MAX_RESOURCES)

        positions = self._reads.positions(call)
        receipts += [*shown.report(), *positions.direct_receipts(MAX_RESOURCES)]
        # After an older checkpoint, the writes that the conversation has not seen can have its writer ID.
        if unseen and positions.pin():
            receipts.append(_receipts.WRITER)
        return Outcome(text, receipts)

    async def _show(
        self, session: Session, writes: list[Record], rows: list[Row]
    ) -> tuple[dict[str, str], Positions]:
        """Return the results to list, and the positions of all that the model could copy from the list.

        Those positions would bring an earlier attempt's conflict back, so after one, results are withheld.
        """
        results = await self._steps.results(session, writes[-MAX_RESULTS:])
        is_withheld, shown = self._reads.conflicts.has_earlier, Positions(self._name)

        for write in writes[-MAX_RESULTS:]:
            stored = await self._steps.stored(session, write) if write.entry.is_finished else None
            receipts = Positions(self._name, stored.advances).report() if stored else _pinned(write)
            if not is_withheld:
                shown.apply(receipts)
            elif receipts:
                results[write.step] = texts.returned(texts.withheld(stored.resource if stored else ""))

        if not is_withheld:
            for record in [*writes[:-MAX_RESULTS], *(each.record for each in rows)]:
                shown.apply(_pinned(record))
        return results, shown


def _pinned(record: Record) -> list[str]:
    pin = record.label.positions
    return general_receipts(NO_SERVICE, pin.oldest if pin else ())
