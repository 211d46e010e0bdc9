"""Chooses the read positions that the writes of one call send. This module does no I/O."""

import secrets
from collections.abc import Mapping
from dataclasses import replace

from ._position_header import PositionHeader
from ._positions import NO_SERVICE, PositionPin, Positions, general_receipts


class WritePositions:
    """A call that repeats an open one may have copied its arguments, so it gets that one's positions."""

    def __init__(
        self,
        seen: Positions,
        earlier: PositionPin | None = None,
        requested: Mapping[str, PositionHeader] | None = None,
        is_repetition: bool = False,
    ) -> None:
        """`requested` has the headers with which the open call has requested approval, by step."""
        own = seen.pin()
        self.seen, self.pin, self.is_repetition = seen, earlier or own, is_repetition
        self._limit = earlier if earlier and not (own and own.digest == earlier.digest) else None
        self._requested = requested or {}

    def choose(
        self, service: str, step: str, own: PositionHeader, is_whole_origin: bool = False
    ) -> tuple[PositionHeader, list[str]]:
        """Return the header of a write, and the receipts for its result. `own` is the tool's header."""
        header, receipts = self.seen.header(service, is_whole_origin), []
        if header.general:
            header = replace(header, writer=header.writer or secrets.token_hex(16))
            receipts.append(self.seen.writer_receipt(service, header.writer))
            # The whole origin can include other databases, which must not stay with this service.
            if not is_whole_origin:
                receipts += general_receipts(service, self.seen.newest(header))

        # A pin lacks the direct reads, and the needless 412 would cost a second approval.
        if requested := self._requested.get(step):
            header = replace(requested, writer=requested.writer or header.writer)
        elif self._limit:
            header = self._limit.limit(header)
        return header.limited_to(own), receipts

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

        # A replay has the writer of the call that first sent the write.
        is_own = not self.is_repetition if is_replay else not sent.writer
        if is_own:
            receipts.append(self.seen.writer_receipt(service, received.writer))
        return receipts
