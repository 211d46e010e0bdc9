"""Runs reading calls, and finds what a conversation has read."""

import threading
from collections.abc import Callable, Collection
from itertools import accumulate, pairwise
from typing import Any

from ..._job.job import HeldJob
from ..._job.observer import OBSERVER, setting
from ..._transport.session import Session
from .._checks.conflicts import Conflicts
from .._common import receipts as _receipts
from .._common.calls import Call, Outcome, short_hash
from .._common.receipts import fields_of, receipt_of
from .._common.turns import Turns, wait_for
from .._conversation.positions import Positions
from .._conversation.versions import Read, Versions, tag
from .._history.ledger import read_receipt, read_windows
from .requests import Reading


class Reads:
    """An error carries no receipt, so this attempt retains what each conversation's errors have shown."""

    def __init__(self, job: HeldJob, turns: Turns, tools: Collection[str]) -> None:
        self._job, self._name, self._turns, self._tools = job, job.lease.job, turns, tools
        self._gone: dict[str, set[Read]] = {}
        self._failed: set[tuple[str, str]] = set()
        self._absences: list[tuple[Call, list[str]]] = []
        """The calls that have raised because they found nothing, with their receipts."""
        self._oldest = Positions(self._name)
        """The oldest positions that any result of this attempt has had."""
        self._lock = threading.Lock()
        self.conflicts = Conflicts()

    async def run(
        self, session: Session, call: Call, versions: Versions, function: Callable[[], Any]
    ) -> Outcome:
        reading = Reading(call.tool)
        async with self._turns.take(session.blocking, group=call.reply) as turn:
            start = await self._job.read_boundary(session)
            try:
                with setting(OBSERVER, reading):
                    value = await session.io.call(function)
            except Exception:
                self._note_failure(call, versions, reading)
                # Such an error hides no content from the model.
                turn.has_succeeded = reading.has_found_nothing
                if reading.has_found_nothing:
                    self._absences.append((call, reading.receipts))
                    self._note_rereads(versions, reading)
                raise
            end = await self._job.read_boundary(session)
            rereads = self._note_rereads(versions, reading)

        # The window also covers the reads of overlapping calls, which the model sees only if those succeed.
        await wait_for(turn.peers, session.blocking)
        if not all(peer.has_succeeded for peer in turn.peers):
            return Outcome(value, reading.receipts + rereads)

        receipts = [read_receipt(self._name, call.conversation, start, end), *reading.receipts]
        if (start != end and not reading.is_versioned) or tag(call.digest) in self._foreign_calls(call):
            receipts.append(receipt_of(_receipts.UNVERSIONED, tag(self._name), tag(call.digest), call.tool))
        return Outcome(value, receipts + rereads)

    def _note_rereads(self, versions: Versions, reading: Reading) -> list[str]:
        # A 404 need not name its resource.
        gone = {tag(each.resource) for each in versions.reads if each.path in reading.missing}
        with self._lock:
            return self.conflicts.note_read(reading.subjects | gone, Positions(self._name, reading.receipts))

    def _note_failure(self, call: Call, versions: Versions, reading: Reading) -> None:
        self.retain(Positions(self._name, reading.receipts))
        gone = self._gone.setdefault(call.conversation, set())
        gone.update(each for each in versions.reads if each.path in reading.missing)
        # An MCP tool has no status by which to tell a deleted object from another failure.
        if reading.missing or not reading.has_made_request:
            self._failed.add((call.conversation, tag(call.digest)))

    def versions(self, call: Call, inherited: list[str]) -> Versions:
        versions = Versions([*inherited, *call.receipts])
        versions.forget(self._gone.get(call.conversation, ()))
        return versions

    def positions(self, call: Call, parent: Positions | None = None) -> Positions:
        inherited = [*parent.carried(), *parent.direct_receipts()] if parent else []
        positions = Positions(self._name, [*inherited, *call.receipts], self._job.moves.origins)
        for earlier, receipts in self._absences:
            if earlier.delegation == call.delegation and earlier.reply != call.reply:
                positions.apply(receipts)
        with self._lock:
            positions.recall(self._oldest)
        return positions

    def retain(self, positions: Positions) -> None:
        with self._lock:
            self._oldest.apply(positions.carried())

    def to_repeat(self, call: Call) -> list[str]:
        """Return the tools whose gateway reads are from another job, so that this one cannot check them."""
        if self._has_unnamed_foreign_read(call):
            return sorted(self._tools)
        return sorted(set(self._foreign_calls(call).values()))

    def _foreign_calls(self, call: Call) -> dict[str, str]:
        tools: dict[str, str] = {}
        for receipt in call.receipts:
            match fields_of(receipt):
                case [_receipts.UNVERSIONED, job, digest, tool] if tool in self._tools:
                    if job == tag(self._name) or (call.conversation, digest) in self._failed:
                        tools.pop(digest, None)
                    else:
                        tools[digest] = tool
        return tools

    def _has_unnamed_foreign_read(self, call: Call) -> bool:
        """A stored receipt can be only a window, so any read in this job has to stand for it."""
        if read_windows(self._name, call):
            return False

        parents = accumulate((f"{name}/" for name in call.conversation.split("/")[:-1]), initial="")
        own = {f"r{short_hash(self._name, conversation)}" for conversation in parents}
        kinds = (_receipts.READ, _receipts.GONE, _receipts.UNVERSIONED, _receipts.TOOL, _receipts.POSITION)
        named = {each for each, following in pairwise(call.receipts) if fields_of(following)[0] in kinds}
        windows = (each.split("-") for each in set(call.receipts) - named if each.startswith("r"))
        return any(owner not in own and start != end for owner, start, end in windows)
