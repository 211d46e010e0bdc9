"""Chooses the read positions of a write in a function of `retry_on_conflict`. This module does no I/O.

The caller promises that the function decides from its own reads. So the write has the position of the
invocation's first read, and none of the refreshes with which `remembered` follows other programs.

`sdk/vectors/remembered-reads.json` has the rule's cases.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Literal

from .position_header import FOREIGN, PositionHeader, database_of, epoch_of, of_same_database
from .remembered import DirectRead, direct_reads, header_of

Draft = Mapping[str, str] | None
"""The headers that a step has stored with its result, by origin. Without any, it can be of any age."""
Finality = Literal["unread", "draft"]
"""The reason that another invocation would get the same 412."""


@dataclass(frozen=True)
class _Read:
    header: PositionHeader
    began: int
    ended: int
    is_own: bool


def _of_service(positions: Iterable[str], service: Sequence[str]) -> list[str]:
    """Return the positions of the databases from which a service has returned those in `service`."""
    epochs, databases = set(map(epoch_of, service)), set(map(database_of, service)) - {""}
    return [each for each in positions if epoch_of(each) in epochs or database_of(each) in databases]


def _merge(drafts: Iterable[Draft], service: Sequence[str]) -> tuple[list[str], dict[str, DirectRead]]:
    """Return the general positions of the drafts, and the reads that have refreshed a resource for them."""
    general: list[str] = []
    refreshed: dict[str, DirectRead] = {}
    for draft in drafts:
        general += [FOREIGN] if draft is None else []
        for header in map(PositionHeader.parse, (draft or {}).values()):
            general += _of_service(header.general, service)
            for name, read in direct_reads(header).items():
                is_older = name not in refreshed or read.position < refreshed[name].position
                if is_older and _of_service([read.position], service):
                    refreshed[name] = read
    return general, refreshed


class InvocationReads:
    def __init__(self) -> None:
        self._reads: list[_Read] = []

    def note(self, header: PositionHeader, began: int, ended: int, is_own: bool = True) -> None:
        """A read that may be another task's can only make the write's position older."""
        if header.positions:
            self._reads.append(_Read(header, began, ended, is_own))

    def header(
        self, service: Sequence[str], drafts: Iterable[Draft], writer: str
    ) -> tuple[PositionHeader, Finality | None]:
        """`service` has the run's oldest positions of the write's origin."""
        if not service:
            return PositionHeader(), "unread"

        reads = [each for each in self._reads if _of_service(each.header.positions, service)]
        own = _of_service((it for each in reads if each.is_own for it in each.header.positions), service)
        basis = _of_service((it for each in reads for it in each.header.positions), service)
        basis += [each for each in service if not of_same_database(each, own)]
        drafted, refreshed = _merge(drafts, service)

        shown: dict[str, DirectRead] = {}
        for read in (each for each in reads if each.is_own):
            for name, direct in direct_reads(read.header).items():
                if name not in shown and _of_service([direct.position], service):
                    shown[name] = direct if _is_first(read, direct, reads) else DirectRead(direct.position)

        direct_items = {
            name: _oldest(read, basis, drafted, refreshed.get(name))
            for name, read in ({it: refreshed[it] for it in refreshed if it not in shown} | shown).items()
        }
        # The run's oldest position only stands in for a read. It would undo a draft's refresh in every retry.
        direct_items |= {name: it for name, it in refreshed.items() if not of_same_database(it.position, own)}
        header = replace(header_of([*basis, *drafted], direct_items), writer=writer, is_checked=bool(shown))
        return header, "draft" if drafted else None if own else "unread"


def _is_first(read: _Read, direct: DirectRead, reads: Iterable[_Read]) -> bool:
    """Long transactions hold positions back, so only the order of the requests shows which read is older."""
    others = (each for each in reads if each is not read and each.began < read.ended)
    return not any(of_same_database(direct.position, each.header.positions) for each in others)


def _oldest(
    read: DirectRead, basis: Sequence[str], drafted: Sequence[str], refresh: DirectRead | None
) -> DirectRead:
    """Return the oldest read of a resource on which the write can be based. A version excuses only that."""
    position = min(of_same_database(read.position, basis))
    if not (older := of_same_database(read.position, drafted)):
        return read if read.position == position else DirectRead(position)

    draft = refresh or DirectRead(min(older))
    return draft if draft.position <= position else DirectRead(position)
