"""Chooses the read positions of a write that has none of its own. This module does no I/O.

The SDK cannot tell from which read a program has built a write, so it assumes the run's oldest. A later read
may be another task's, or a check whose content the program ignores. It therefore counts only after a 412,
and only for the retry of the rejected write.
`sdk/vectors/remembered-reads.json` has the rule's cases.
"""

import secrets
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TypeVar

from .position_header import FOREIGN, MAX_DIRECT_READS, PositionHeader, epoch_of, oldest_by_epoch

T = TypeVar("T")
# A read that is evicted must be made again.
_MAX_SHOWN = 10_000
_MAX_TARGETS = 1_000
ALL_WRITES = "*"


def _put(entries: dict[str, T], name: str, value: T, limit: int) -> None:
    entries.pop(name, None)
    entries[name] = value
    if len(entries) > limit:
        del entries[next(iter(entries))]


@dataclass(frozen=True)
class DirectRead:
    position: str
    version: str | None = None


def direct_reads(header: PositionHeader) -> dict[str, DirectRead]:
    return {name: DirectRead(each, header.versions.get(name)) for name, each in header.direct.items()}


Renewals = dict[str, dict[str, DirectRead]]
"""By target, the reads that have renewed a resource."""


class Reader:
    """A thread or task. What resolves its conflicts must not resolve those of another.

    A renewal has a target, which names the writes that it counts for: a method with a URL, a step, or
    `ALL_WRITES`. The reader's other writes may still be built on an earlier copy.
    """

    def __init__(self) -> None:
        self.writer = ""
        self._targets: dict[str, dict[str, DirectRead | None]] = {}
        """The resources that a 412 has named, each with the next direct read of it."""

    def expect(self, target: str, resources: Iterable[str]) -> None:
        """Let the next direct read of each resource renew it."""
        named = self._targets.get(target, {})
        _put(self._targets, target, named, _MAX_TARGETS)
        for name in resources:
            _put(named, name, None, 2 * MAX_DIRECT_READS)

    def renew(self, reads: Mapping[str, DirectRead]) -> Renewals:
        """Take the reads that are expected, and return them."""
        taken: Renewals = {}
        for target, named in self._targets.items():
            for name, read in reads.items():
                if named.get(name, read) is None:
                    _put(named, name, read, 2 * MAX_DIRECT_READS)
                    taken.setdefault(target, {})[name] = read
        return taken

    def renewed(self, *targets: str) -> dict[str, DirectRead]:
        return {name: read for each in targets for name, read in self._targets.get(each, {}).items() if read}

    def use_up(self, target: str) -> None:
        """Take note of a success. The next write to that URL may be other work, with an earlier copy."""
        self._targets.pop(target, None)

    def restore(self, target: str, reads: Mapping[str, DirectRead]) -> None:
        """Take the renewals of a replayed step, unless this reader has newer ones."""
        known = self.renewed(target)
        self.expect(target, [])
        for name, read in reads.items():
            if name not in known or read.position >= known[name].position:
                _put(self._targets[target], name, read, 2 * MAX_DIRECT_READS)


@dataclass
class _Service:
    epochs: set[str] = field(default_factory=set)
    needs_positions: bool = False
    """Whether a write has got 428. Until then, one that only creates rows is sent without a position."""
    shown: dict[str, None] = field(default_factory=dict)
    """The resources that the run has read directly."""
    found: dict[str, str] = field(default_factory=dict)
    """By path, those that the run has found, and of whose deletion it cannot have learned since."""


@dataclass
class PendingWrite:
    origin: str
    target: str
    reader: Reader
    basis: PositionHeader
    """The positions at the start of the write. A later read cannot have influenced its body."""
    sent: PositionHeader


class RememberedReads:
    """The reads of one run. An epoch names one database, so its services share their oldest position."""

    def __init__(self) -> None:
        self._oldest: dict[str, str] = {}
        self._services: dict[str, _Service] = {}
        self._restored_writers: set[str] = set()
        self._has_unknown_reads = False

    def _add(self, origin: str, positions: Sequence[str]) -> _Service:
        self._oldest = oldest_by_epoch([*self._oldest.values(), *positions])
        service = self._services.setdefault(origin, _Service())
        service.epochs.update(map(epoch_of, positions))
        return service

    def knows(self, origin: str) -> bool:
        return origin in self._services

    def note_read(self, origin: str, path: str, status: int, read: PositionHeader) -> None:
        if not read.positions:
            return
        service = self._add(origin, read.positions)

        # A list can show that a row is gone.
        if not read.direct:
            service.found.clear()
        for name in read.direct:
            _put(service.shown, name, None, _MAX_SHOWN)
            if status == 200:
                _put(service.found, path, name, _MAX_SHOWN)
            else:
                service.found = {at: each for at, each in service.found.items() if each != name}

    def note_own_condition(self, origin: str) -> None:
        """Take note of a write with its own position or version, which may delete a row."""
        if service := self._services.get(origin):
            service.found.clear()

    def begin(self, origin: str, path: str, reader: Reader, method: str, step: str = "") -> PendingWrite:
        """`step` is the target of the step that makes the write."""
        service = self._services.get(origin, _Service())
        found, target = service.found.get(path), f"{method} {origin}{path}"
        basis = self._basis(service, reader.renewed(ALL_WRITES, step, target), [found] if found else [])
        write = PendingWrite(
            origin, target, reader, basis, PositionHeader(writer=reader.writer if basis.general else "")
        )

        # A row that the run has found gets a position at once. Its upsert after a deletion would get no 428.
        if service.needs_positions or found:
            self._send_basis(write)
        return write

    def _basis(
        self, service: _Service, renewed: Mapping[str, DirectRead], shown: Iterable[str]
    ) -> PositionHeader:
        if not service.epochs:
            return PositionHeader()
        general = [FOREIGN] if self._has_unknown_reads else self._general(service)
        return _showing(_header(service, general, renewed), shown)

    def _general(self, service: _Service) -> list[str]:
        return sorted(self._oldest[each] for each in service.epochs)

    def _send_basis(self, write: PendingWrite) -> None:
        # A random ID would keep the cluster from seeing that every attempt is rejected alike.
        if set(write.basis.positions) != {FOREIGN}:
            write.reader.writer = write.reader.writer or secrets.token_hex(16)
        write.sent = replace(write.basis, writer=write.reader.writer)

    def note_rejection(self, write: PendingWrite, error: object, resources: Sequence[str]) -> bool:
        """Return whether to resend the write, whose `sent` has then changed."""
        if error == "stale_version":
            write.reader.expect(write.target, resources)
        if not write.basis.general:
            return False

        service, before = self._services[write.origin], str(write.sent)
        if error == "precondition_required" and resources:
            service.needs_positions = True
            write.basis = _showing(write.basis, (name for name in resources if name in service.shown))
            self._send_basis(write)
        # An approval can be requested before the handler has run, and must be bound to the positions.
        elif error == "approval_required":
            self._send_basis(write)
        return str(write.sent) != before

    def note_written(
        self, origin: str, reader: Reader, sent: PositionHeader, received: PositionHeader, is_replay: bool
    ) -> None:
        """The response to a create shows the new row, so it counts as a read."""
        if not received.general:
            return
        # Otherwise the response repeats the position that was sent.
        if not (sent.positions and self.knows(origin)):
            self._add(origin, received.general)
        # A replay can have the writer of another task or attempt.
        if not is_replay:
            reader.writer = reader.writer or received.writer

    def save(self, reader: Reader, renewed: Mapping[str, DirectRead]) -> dict[str, str]:
        """Return the headers on which a step's result can be based, by origin. `renewed` has its renewals."""
        if self._services:
            reader.writer = reader.writer or secrets.token_hex(16)
        return {
            origin: str(replace(_header(service, self._general(service), renewed), writer=reader.writer))
            for origin, service in self._services.items()
        }

    def restore(self, reader: Reader, saved: Mapping[str, str] | None) -> None:
        """Continue from a replayed result. Without `saved`, its reads can be of any age."""
        self._has_unknown_reads |= saved is None
        for origin, text in (saved or {}).items():
            header = PositionHeader.parse(text)
            if not header.general:
                continue
            self._add(origin, header.general)

            reader.restore(ALL_WRITES, direct_reads(header))
            # Two tasks with one ID would not conflict with each other.
            if not reader.writer and header.writer not in self._restored_writers:
                reader.writer = header.writer
                self._restored_writers.add(header.writer)


def _header(service: _Service, general: Sequence[str], reads: Mapping[str, DirectRead]) -> PositionHeader:
    own = {name: read for name, read in reads.items() if epoch_of(read.position) in service.epochs}
    return header_of(general, own)


def header_of(general: Sequence[str], reads: Mapping[str, DirectRead]) -> PositionHeader:
    versions = {name: read.version for name, read in reads.items() if read.version}
    return PositionHeader(general, {name: read.position for name, read in reads.items()}, versions=versions)


def _showing(header: PositionHeader, resources: Iterable[str]) -> PositionHeader:
    """Add the direct reads that a route can require. With the oldest position, they excuse nothing."""
    direct = dict(header.direct)
    for name in resources:
        direct[name] = direct.pop(name, header.general[0])
    return replace(header, direct=direct)
