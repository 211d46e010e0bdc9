"""The read positions of a conversation, from its receipts. This module does no I/O."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from urllib.parse import urlsplit

from ..._request.actions import Actions
from ..._request.position_header import (
    MAX_DIRECT_READS,
    PositionHeader,
    epoch_of,
    foreign_to,
    oldest_by_epoch,
)
from ..._request.remembered import url_of
from .._common.calls import short_hash
from .._common.receipts import (
    CHANGED,
    DIRECT_VERSION,
    OLDEST,
    POSITION,
    READ,
    SAVED,
    WRITER,
    WRITTEN,
    fields_of,
    receipt_of,
)
from .versions import tag

NO_SERVICE = ""
"""Stands for the service of a position that can make those of its epoch older, but permits no write."""
# A label has 256 bytes, and this is room for the longest position or three short ones.
_MAX_PIN_CHARS = 107


def service_of(url: str, is_gateway: bool, host: str | None = None) -> str:
    """Return a digest of the origin. On a gateway, `Host` or the first segment selects the upstream."""
    parts = urlsplit(url)
    origin = tag(parts.scheme, parts.netloc)
    return f"{origin}.{tag(host or parts.netloc, parts.path[1:].partition('/')[0])}" if is_gateway else origin


def general_receipts(service: str, positions: Iterable[str]) -> list[str]:
    return [receipt_of(POSITION, service, each) for each in positions]


def read_receipts(service: str, header: PositionHeader) -> list[str]:
    receipts = general_receipts(service, header.general)
    for name, position in header.direct.items():
        receipts += _direct_receipts(service, position, name, header.versions.get(name))
    return receipts


def _direct_receipts(service: str, position: str, resource: str, version: str | None) -> list[str]:
    versioned = [receipt_of(DIRECT_VERSION, position, resource, version)] if version else []
    return [receipt_of(POSITION, service, position, resource), *versioned]


def without_writer(receipts: Iterable[str]) -> list[str]:
    return [each for each in receipts if fields_of(each)[0] != WRITER]


@dataclass(frozen=True)
class PositionPin:
    """The positions on which a call's arguments are based: a digest of all, and the oldest of each epoch."""

    digest: str
    oldest: Sequence[str]

    def __str__(self) -> str:
        return f"{self.digest}_" + "".join(f"{each}_" for each in self.oldest)[:_MAX_PIN_CHARS]

    @classmethod
    def parse(cls, text: str) -> "PositionPin | None":
        # A position without its terminator was truncated.
        digest, *oldest = text.split("_")
        return cls(digest, oldest[:-1]) if text else None

    def limit(self, header: PositionHeader) -> PositionHeader:
        pinned = oldest_by_epoch(self.oldest)
        general = [pinned.get(epoch_of(each), foreign_to(each)) for each in header.general]
        return header.limited_to(PositionHeader(general))


class Positions:
    """An epoch names one database, so all services that have given its positions share them."""

    def __init__(
        self, job: str, receipts: Iterable[str] = (), moved: Mapping[str, str] | None = None
    ) -> None:
        """`moved` has the new origins of services, whose receipts can name the old ones."""
        self._job = short_hash(job)[:10]
        self._moved = {service_of(old, False): service_of(new, False) for old, new in (moved or {}).items()}
        self._epochs: dict[str, set[str]] = {}
        """The epochs of each service."""
        self._oldest: dict[str, str] = {}
        self._newest: dict[str, str] = {}
        self._direct: dict[tuple[str, str], str] = {}
        """The latest direct reads, by epoch and resource, in the order of their arrival."""
        self._versions: dict[tuple[str, str], str] = {}
        """The versions of direct reads, by position and resource."""
        self._writers: dict[str, str] = {}
        self._actions = Actions()
        self._resources: dict[str, str] = {}
        """The resource that a read of each path has named."""
        self.has_lost_writer = False
        """Whether a hold has shown writes that came after the conversation's reads."""
        self.apply(receipts)

    def apply(self, receipts: Iterable[str]) -> None:
        for kind, *fields in map(fields_of, receipts):
            if kind == POSITION:
                self._add(*fields)
                # A hold repeats earlier reads without their service.
                if fields[0] != NO_SERVICE and fields[2:]:
                    self._actions.note_shown("", fields[2:])
            elif kind == DIRECT_VERSION:
                self._versions[fields[0], fields[1]] = fields[2]
            elif kind == WRITTEN:
                self._actions.note_write(url_of("", fields[0]))
            elif kind == CHANGED:
                changed = list(filter(None, fields[2].split("=")))
                self._actions.note_changes(url_of("", fields[0]), fields[1], changed, is_save=False)
            elif kind == READ:
                self._resources[url_of("", fields[1])] = fields[0]
                self._note_current(fields[1])
            elif kind == SAVED:
                self._note_current(fields[0])
            # A chat that copied these from job to job would never get past an old change.
            elif kind == OLDEST and fields[0] == self._job:
                self._add(*fields[1:])
            elif kind == WRITER and not fields:
                self._writers.clear()
                self.has_lost_writer = True
            # Two jobs can continue the same messages, and neither sees the writes of the other.
            elif kind == WRITER and fields[0] == self._job:
                self._writers[self._current(fields[1])] = fields[2]

    def _note_current(self, path: str) -> None:
        self._actions.note_read(url_of("", path))
        self._actions.note_shown(url_of("", path), ())

    def _current(self, service: str) -> str:
        return self._moved.get(service, service)

    def _add(self, service: str, position: str, resource: str = "") -> None:
        epoch = epoch_of(position)
        self._epochs.setdefault(self._current(service), set()).add(epoch)
        self._oldest[epoch] = min(position, self._oldest.get(epoch, position))
        self._newest[epoch] = max(position, self._newest.get(epoch, position))
        if resource and position >= self._direct.get((epoch, resource), position):
            self._direct.pop((epoch, resource), None)
            self._direct[epoch, resource] = position

    def recall(self, earlier: "Positions") -> None:
        """Add the oldest positions of results that may have been trimmed. They permit no further write."""
        for service, position in earlier._general():
            self._add(service if self._current(service) in self._epochs else NO_SERVICE, position)

    def _general(self) -> list[tuple[str, str]]:
        pairs = [(service, self._oldest[each]) for service, epochs in self._epochs.items() for each in epochs]
        named = {position for service, position in pairs if service != NO_SERVICE}
        return sorted(each for each in pairs if each[0] != NO_SERVICE or each[1] not in named)

    def _direct_reads(self) -> list[tuple[str, str]]:
        """Return the oldest first. Long transactions give many reads one position, so arrival decides."""
        reads = [(position, resource) for (_, resource), position in self._direct.items()]
        return sorted(reads, key=lambda read: read[0])

    def has_read_directly(self, resource: str) -> bool:
        return any((epoch, resource) in self._direct for epoch in self._oldest)

    def is_outdated(self, path: str) -> bool:
        """Return whether the conversation has written below a path since it last read it."""
        return self._actions.is_outdated(url_of("", path))

    def outdated_resources(self, path: str) -> list[str]:
        """Return the resources that the conversation has changed since it read a path."""
        return self._actions.outdated_resources(url_of("", path), self._resources.get(url_of("", path)))

    def of_new_epochs(self, positions: Iterable[str]) -> list[str]:
        return [each for each in positions if epoch_of(each) not in self._oldest]

    def header(self, service: str, is_whole_origin: bool = False) -> PositionHeader:
        """Return what a write sends, which is nothing unless the service has given a position."""
        service = self._current(service)
        prefix = service.partition(".")[0] if is_whole_origin else service
        epochs = {epoch for name, each in self._epochs.items() if name.startswith(prefix) for epoch in each}
        if not epochs:
            return PositionHeader()

        direct: dict[str, str] = {}
        for position, resource in self._direct_reads():
            if epoch_of(position) in epochs:
                direct.pop(resource, None)
                direct[resource] = position
        writer = self._writers.get(service) or next(iter(self._writers.values()), "")
        versions = {name: each for name in direct if (each := self._versions.get((direct[name], name)))}
        return PositionHeader(sorted(self._oldest[each] for each in epochs), direct, writer, versions)

    def newest(self, header: PositionHeader) -> list[str]:
        """Return the latest positions of a header's epochs. The response to its write is no older."""
        return [self._newest[epoch_of(each)] for each in header.general]

    def writer_receipt(self, service: str, writer: str) -> str:
        return receipt_of(WRITER, self._job, service, writer)

    def carried(self) -> list[str]:
        """Return the receipts that keep the oldest positions for the rest of the job."""
        return [receipt_of(OLDEST, self._job, *each) for each in self._general()]

    def report(self) -> list[str]:
        """Return the receipts for a summary of these reads. It shows no resource in full."""
        return [receipt_of(POSITION, *each) for each in self._general()]

    def direct_receipts(self, limit: int = MAX_DIRECT_READS) -> list[str]:
        reads = self._direct_reads()[-limit:]
        return [
            each for read in reads for each in _direct_receipts(NO_SERVICE, *read, self._versions.get(read))
        ]

    @property
    def oldest(self) -> list[str]:
        """The oldest position of each epoch, latest epoch first."""
        return sorted(self._oldest.values(), reverse=True)

    def pin(self) -> PositionPin | None:
        oldest, reads = self.oldest, sorted(self._direct_reads())
        versions = [self._versions[each] for each in reads if each in self._versions]
        return PositionPin(short_hash(oldest, reads, *versions)[:10], oldest) if oldest else None
