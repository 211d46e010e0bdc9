"""Finds out when a model has read the resources of a conflict again. This module does no I/O."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from ..._request.position_header import PositionHeader, epoch_of, oldest_by_epoch
from .._conversation.positions import Positions
from .._conversation.versions import tag
from .._history.ledger import Ledger, Record
from .._history.table import reread_receipt

# A label has 256 bytes. Within an attempt, the other resources must be read too.
_MAX_STORED_RESOURCES = 8


@dataclass(frozen=True)
class PositionConflict:
    resources: Sequence[str]
    unread_service: str | None = None
    """The service, if the write had no position at all. Any read there gives it one."""


def reads_before_asking(
    conflict: PositionConflict, status: int, own: str, service: str, sent: PositionHeader, seen: Positions
) -> tuple[str, ...]:
    """Return `Failure.to_read` for an approved write whose route has the resource `own`."""
    # A guard checks that resource before it asks. A gateway, whose services have a second part, asks first.
    origin, is_gateway, _ = service.partition(".")
    read = seen.header(service, is_whole_origin=True).direct.get(own, "")
    may_ask = not is_gateway or read > sent.direct.get(own, max(sent.general, default=""))

    tags = [tag(each) for each in conflict.resources if each != own or not may_ask]
    needs_direct_read = status == 428 and not conflict.unread_service
    return ("" if needs_direct_read else origin, *tags[:_MAX_STORED_RESOURCES]) if tags else ()


class Conflicts:
    """The conflicts of one attempt, by the receipt that reading again earns."""

    def __init__(self) -> None:
        self.reread: set[str] = set()
        """The receipts that have been earned."""
        self._subjects: dict[str, set[str]] = {}
        self._unread: dict[str, PositionConflict] = {}
        self._earlier: set[str] = set()
        """The subjects on which a conversation with positions had a conflict in an earlier attempt."""
        self._positions: list[str] = []
        """The positions that this attempt has been given, in their order."""
        self._starts: dict[str, int] = {}
        """For each step with a conflict in this attempt, the number of those positions before it."""

    @property
    def has_earlier(self) -> bool:
        return bool(self._earlier)

    def note_earlier(self, ledger: Ledger) -> None:
        """A call that runs again loses its earlier failure, so this retains it."""
        for record in ledger.records:
            if record.label.positions and record.is_conflict and record.entry.called_in != ledger.attempt:
                self._earlier |= record.subjects

    def note_open(self, ledger: Ledger) -> None:
        self._subjects = {
            reread_receipt(each): each.subjects
            for each in ledger.open_calls()
            if each.is_conflict and each.entry.called_in == ledger.attempt
        }

    def note_positions(self, record: Record, conflict: PositionConflict, seen: Positions) -> None:
        self._starts[record.step] = len(self._positions)

        # If a resource has no direct read, a stored conversation meets its conflict in every attempt. The
        # model could have given the call up by now, so the job may end, and `finish` returns the call.
        is_repeated = tag(conflict.resources[0]) in self._earlier and not conflict.unread_service
        if is_repeated and not all(map(seen.has_read_directly, conflict.resources)):
            self.reread.add(reread_receipt(record))
        else:
            self._unread[reread_receipt(record)] = conflict

    def awaits_read(self, record: Record) -> bool:
        return reread_receipt(record) in self._unread

    def lacks_read(self, record: Record, seen: Positions) -> bool:
        """Return whether repeating a call would ask the approver again, only to meet the same conflict."""
        # The guard finds a conflict on another row, as in a cascade, only after the approval.
        if not record.failure.to_read:
            return False
        origin, *resources = record.failure.to_read
        header = seen.header(origin, is_whole_origin=True)
        since = oldest_by_epoch(self._positions[self._starts.get(record.step, 0) :])

        def is_newer(position: str) -> bool:
            return epoch_of(position) in since and position >= since[epoch_of(position)]

        direct = {tag(name): is_newer(position) for name, position in header.direct.items()}
        began_later = bool(origin and header.general) and all(map(is_newer, header.general))
        return self.awaits_read(record) or not all(direct.get(each, began_later) for each in resources)

    def note_new(self, positions: Positions) -> None:
        """Note positions that a service has just given."""
        self._positions += positions.oldest

    def note_read(self, subjects: Collection[str], read: Positions) -> list[str]:
        """Return the receipts that a reading call has earned."""
        self.note_new(read)
        related = {each for each, own in self._subjects.items() if not own.isdisjoint(subjects)}
        earned = related - self._unread.keys()

        for receipt, conflict in list(self._unread.items()):
            service = conflict.unread_service
            left = [each for each in conflict.resources if not read.has_read_directly(each)]
            # A summary can conflict on a service that gives no positions, where no read is direct.
            has_read_service = service and (
                read.header(service).general if read.oldest else receipt in related
            )
            if left and not has_read_service:
                self._unread[receipt] = PositionConflict(left, service)
            else:
                del self._unread[receipt]
                earned.add(receipt)

        receipts = sorted(earned - self.reread)
        self.reread.update(receipts)
        return receipts
