"""Chooses the read positions that the writes of one call send. This module does no I/O."""

import secrets
from collections.abc import Mapping
from dataclasses import replace

from ..._request.position_header import PositionHeader, epoch_of, of_other_databases
from .._common.calls import Call, short_hash
from .._conversation.positions import NO_SERVICE, PositionPin, Positions, general_receipts
from .._history.ledger import Ledger, Record
from .._history.table import operations_of


def relevant_requests(ledger: Ledger, call: Call, seen: Positions) -> list[Record]:
    """Return the open calls whose requests for approval `WritePositions.of` needs."""
    record = ledger.record_of(call)
    own = [record] if record and record.label.positions and not record.is_conflict else []
    adopted = _request_to_adopt(ledger, call, seen)
    return [*own, adopted] if adopted and adopted not in own else own


def _request_to_adopt(ledger: Ledger, call: Call, seen: Positions) -> Record | None:
    """Return the open call whose writer ID a conversation takes if it has none."""
    # The ID hides its earlier writes. A sub-agent or an older checkpoint can have read before those.
    if ledger.writes("") and (call.conversation or seen.has_lost_writer):
        return None

    # Another agent's ID would hide that agent's next writes.
    own = (each for each in ledger.open_calls() if each.call.conversation == call.conversation)
    requests = [each for each in own if each.label.positions and operations_of(each)]
    record = ledger.record_of(call)
    return record if record in requests else next(reversed(requests), None)


def _writer_of(
    ledger: Ledger, call: Call, seen: Positions, requested: Mapping[str, PositionHeader], secret: str
) -> str:
    """Return the ID for a conversation that has none, so that its writes do not outdate its own requests."""
    adopted = _request_to_adopt(ledger, call, seen)
    for entry in adopted.entries if adopted else ():
        if (header := requested.get(str(entry.name))) and header.writer:
            return header.writer

    # A pending call leaves no receipt, so the ID lasts until the end of the next reply that writes.
    writes = [each.receipt for each in ledger.writes(call.conversation) if each.reply != call.reply]
    return "".join(short_hash(secret, call.conversation, writes, half) for half in range(2))


class WritePositions:
    """A call that repeats an open one may have copied its arguments, so it gets that one's positions."""

    def __init__(
        self,
        seen: Positions,
        earlier: PositionPin | None = None,
        requested: Mapping[str, PositionHeader] | None = None,
        is_repetition: bool = False,
        writer: str = "",
    ) -> None:
        """`requested` has the headers with which the open call has requested approval, by step."""
        own = seen.pin()
        self.seen, self.pin, self.is_repetition = seen, earlier or own, is_repetition
        self._limit = earlier if earlier and not (own and own.digest == earlier.digest) else None
        self._requested, self._writer = requested or {}, writer or secrets.token_hex(16)

    @classmethod
    def of(
        cls, ledger: Ledger, call: Call, seen: Positions, requested: Mapping[str, PositionHeader], secret: str
    ) -> "WritePositions":
        """`requested` has the headers of `relevant_requests`, and `secret` is random for each attempt."""
        record = ledger.record_of(call)
        earlier = record.label.positions if record and not record.is_conflict else None
        is_repetition = bool(record and record.call_id != call.id)
        return cls(seen, earlier, requested, is_repetition, _writer_of(ledger, call, seen, requested, secret))

    def choose(
        self, service: str, step: str, own: PositionHeader, is_whole_origin: bool = False
    ) -> tuple[PositionHeader, list[str]]:
        """Return the header of a write, and the receipts for its result. `own` is the tool's header."""
        header, receipts = self.seen.header(service, is_whole_origin), []
        if header.general:
            header = replace(header, writer=header.writer or self._writer)
            receipts.append(self.seen.writer_receipt(service, header.writer))
            # The whole origin can include other databases, which must not stay with this service.
            if not is_whole_origin:
                receipts += general_receipts(service, self.seen.newest(header))

        # A pin lacks the direct reads, and the needless 412 would cost a second approval.
        if requested := self._requested.get(step):
            header = self._restore(replace(requested, writer=requested.writer or header.writer), header)
        elif self._limit:
            header = self._limit.limit(header)
        return header.limited_to(own), receipts

    def _restore(self, requested: PositionHeader, seen: PositionHeader) -> PositionHeader:
        """Undo the cluster's shortening of a long header, whose newer general position would hide changes."""
        pinned = self.pin.oldest if self.pin else ()
        oldest = [
            each
            for each in pinned
            for kept in requested.general
            if epoch_of(each) == epoch_of(kept) and each < kept
        ]
        if not oldest:
            return requested

        dropped = seen.limited_to(PositionHeader(requested.general)).direct
        direct = {name: each for name, each in dropped.items() if name not in requested.direct}
        return replace(
            requested, general=[*oldest, *requested.general], direct={**direct, **requested.direct}
        )

    def receipts_of(
        self, service: str, sent: PositionHeader, received: PositionHeader, is_replay: bool
    ) -> list[str]:
        """Return the receipts for the response to a write."""
        # Only a guarded write has a writer, so this was the tool's own read by POST.
        if not received.writer:
            return general_receipts(NO_SERVICE, received.positions)

        receipts = []
        if not sent.general or is_replay:
            receipts += general_receipts(service, received.general)
        elif not self.seen.header(service).general:
            receipts += general_receipts(NO_SERVICE, received.general)
        else:
            receipts += general_receipts(service, of_other_databases(received.general, sent.general))

        # A replay has the writer of the call that first sent the write.
        is_own = not self.is_repetition if is_replay else not sent.writer
        if is_own:
            receipts.append(self.seen.writer_receipt(service, received.writer))
        return receipts
