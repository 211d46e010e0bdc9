"""Chooses the read positions of a write that has none of its own. This module does no I/O.

The SDK cannot tell from which read a program has built a write, so it assumes the run's oldest. A later read
may be another task's, or a check whose content the program ignores. It therefore counts only after a 412,
and only for the retry of the rejected write. A PUT or PATCH with the rejected body may not be built on that
read at all, so it also names the earlier one, and must not change what another writer has changed since.

`sdk/vectors/remembered-reads.json` has the rule's cases.
"""

import secrets
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from .actions import Actions, put, urls_above
from .position_header import (
    FOREIGN,
    MAX_DIRECT_READS,
    PositionHeader,
    epoch_of,
    of_other_databases,
    of_same_database,
    oldest_by_epoch,
)

_MAX_TARGETS = 1_000
ALL_WRITES = "*"
COMPARED_METHODS = ("PUT", "PATCH")


def url_of(origin: str, path: str) -> str:
    return origin + path.rstrip("/")


@dataclass(frozen=True)
class DirectRead:
    position: str
    version: str | None = None


def direct_reads(header: PositionHeader) -> dict[str, DirectRead]:
    return {name: DirectRead(each, header.versions.get(name)) for name, each in header.direct.items()}


Refreshes = dict[str, dict[str, DirectRead]]
"""By target, the reads that have refreshed a resource."""


class Reader:
    """A thread or task. What resolves its conflicts must not resolve those of another.

    A refresh has a target, which names the writes that it counts for: a method with a URL, a step, or
    `ALL_WRITES`. The reader's other writes may still be built on an earlier read.
    """

    def __init__(self) -> None:
        self.writer = ""
        self.has_used_writer = False
        """Whether a write may have succeeded under that ID."""
        self.actions = Actions()
        self.latest: dict[str, DirectRead] = {}
        """Its latest direct read of each resource."""
        self._targets: dict[str, dict[str, DirectRead | None]] = {}
        """The resources that a 412 has named, each with the next direct read of it."""

    def writer_at(self, url: str) -> str:
        return self.actions.writer_at(url) or self.writer

    def expect(self, target: str, resources: Iterable[str]) -> None:
        """Let the next direct read of each resource refresh it."""
        named = self._targets.get(target, {})
        put(self._targets, target, named, _MAX_TARGETS)
        for name in resources:
            put(named, name, None, 2 * MAX_DIRECT_READS)

    def refresh(self, reads: Mapping[str, DirectRead]) -> Refreshes:
        """Take the reads that are expected, and return them."""
        taken: Refreshes = {}
        for name, read in reads.items():
            put(self.latest, name, read)
        for target, named in self._targets.items():
            for name, read in reads.items():
                if named.get(name, read) is None:
                    put(named, name, read, 2 * MAX_DIRECT_READS)
                    taken.setdefault(target, {})[name] = read
        return taken

    def refreshed(self, *targets: str) -> dict[str, DirectRead]:
        return {name: read for each in targets for name, read in self._targets.get(each, {}).items() if read}

    def use_up(self, target: str) -> None:
        """Take note of a success. The next write to that URL may be other work, with an earlier read."""
        self._targets.pop(target, None)

    def restore(self, target: str, reads: Mapping[str, DirectRead]) -> None:
        """Take the refreshes of a replayed step, unless this reader has newer ones."""
        known = self.refreshed(target)
        self.expect(target, [])
        for name, read in reads.items():
            if name not in known or read.position >= known[name].position:
                put(self._targets[target], name, read, 2 * MAX_DIRECT_READS)


@dataclass
class _Service:
    epochs: set[str] = field(default_factory=set)
    shown: dict[str, str] = field(default_factory=dict)
    """The resources that the run has read directly, each with the position of such a read."""


@dataclass
class PendingWrite:
    origin: str
    url: str
    target: str
    reader: Reader
    sent: PositionHeader = field(default_factory=PositionHeader)
    """The positions at the start of the write. A later read cannot have influenced its body."""
    body: str = ""
    """For a PUT or PATCH, its URL and the digest of its content."""
    seen: dict[str, DirectRead] = field(default_factory=dict)
    """The latest reads from which that body can have been built."""
    outdated: list[str] = field(default_factory=list)
    """The resources that the task has changed since the read behind that body."""
    is_new_writer: bool = False


class RememberedReads:
    """The reads of one run. An epoch names one database, so its services share their oldest position."""

    def __init__(self) -> None:
        self._oldest: dict[str, str] = {}
        self._services: dict[str, _Service] = {}
        self._resources: dict[str, str] = {}
        """The resource that a direct read of each URL has shown."""
        self._stale_bodies: dict[str, tuple[dict[str, DirectRead], PositionHeader]] = {}
        """The bodies that have got 412, each with the reads from before its first send, and its header."""
        self._restored_writers: set[str] = set()
        self._has_unknown_reads = False

    def _add(self, origin: str, positions: Sequence[str]) -> _Service:
        self._oldest = oldest_by_epoch([*self._oldest.values(), *positions])
        service = self._services.setdefault(origin, _Service())
        service.epochs.update(map(epoch_of, positions))
        return service

    def knows(self, origin: str) -> bool:
        return origin in self._services

    def note_read(self, origin: str, path: str, read: PositionHeader) -> None:
        if not read.positions:
            return
        service = self._add(origin, read.positions)
        for name, position in read.direct.items():
            put(service.shown, name, position)
            put(self._resources, url_of(origin, path), name)

    def resource_at(self, url: str) -> str | None:
        return self._resources.get(url)

    def begin(
        self,
        origin: str,
        path: str,
        reader: Reader,
        method: str,
        digest: str = "",
        step: str = "",
        lender: Reader | None = None,
    ) -> PendingWrite:
        """`step` is the target of the step that makes the write. The reads of `lender` count for it too."""
        url, target = url_of(origin, path), f"{method} {origin}{path}"
        write = PendingWrite(origin, url, target, reader)
        write.is_new_writer = method == "PUT" and reader.actions.is_outdated(url)
        reader.actions.note_write(url)
        if not (service := self._services.get(origin)):
            return write

        refreshed = (lender or reader).refreshed(ALL_WRITES, step, target)
        general, bodies = self.oldest_at(origin), {}
        if self._has_unknown_reads:
            general = [FOREIGN]
        if method == "PUT":
            write.outdated = reader.actions.outdated_resources(url, self.resource_at(url))
        if method in COMPARED_METHODS:
            write.body = f"{url} {digest}"
            bodies = self._positions_behind_body(write, refreshed, (lender or reader).latest, general)
        write.sent = replace(_header(service, general, refreshed), outdated=write.outdated, bodies=bodies)

        # The route may require a direct read of its own resource.
        own = next(filter(None, map(self._resources.get, [url, *urls_above(url)])), None)
        self._show(write, [own] if own else [])
        return write

    def _positions_behind_body(
        self,
        write: PendingWrite,
        refreshed: dict[str, DirectRead],
        latest: Mapping[str, DirectRead],
        general: Sequence[str],
    ) -> dict[str, str]:
        """Return the older positions of a rejected body. A generic retry reads again, and resends it."""
        own = self.resource_at(write.url)
        if write.body not in self._stale_bodies:
            write.seen = refreshed | ({own: latest[own]} if own and own in latest else {})
            return {}

        # Another ID could excuse the very change for which the body was rejected.
        write.seen, rejected = self._stale_bodies[write.body]
        write.is_new_writer |= rejected.writer != write.reader.writer_at(write.url)
        write.outdated += [each for each in rejected.outdated if each not in write.outdated]

        positions = {}
        for name, read in refreshed.items():
            # The body does not depend on another row that the handler changes.
            if own and not f"{name}/".startswith(f"{own}/"):
                continue
            if not (seen := write.seen.get(name)):
                positions[name] = min(of_same_database(read.position, general), default=FOREIGN)
            elif not (seen.version and seen.version == read.version):
                positions[name] = seen.position
        return positions

    def oldest_at(self, origin: str) -> list[str]:
        return self._general(self._services.get(origin, _Service()))

    def _general(self, service: _Service) -> list[str]:
        return sorted(self._oldest[each] for each in service.epochs)

    def _show(self, write: PendingWrite, resources: Iterable[str]) -> None:
        """Add the direct reads that a route can require. With the oldest position, they excuse nothing."""
        direct, shown = dict(write.sent.direct), self._services[write.origin].shown
        for name in filter(shown.__contains__, resources):
            for oldest in of_same_database(shown[name], write.sent.general)[:1]:
                direct[name] = direct.pop(name, oldest)
        write.sent = replace(write.sent, direct=direct)

        # A guard gives a write without an ID a new one. An ID from here would keep the cluster from seeing
        # that every attempt is rejected alike.
        if not write.is_new_writer:
            if set(write.sent.positions) != {FOREIGN}:
                write.reader.writer = write.reader.writer or secrets.token_hex(16)
            write.sent = replace(write.sent, writer=write.reader.writer_at(write.url))

    def note_rejection(self, write: PendingWrite, error: object, resources: Sequence[str]) -> bool:
        """Return whether to resend the write, whose `sent` has then changed."""
        if error == "stale_version":
            write.reader.expect(write.target, resources)
            if write.body:
                put(self._stale_bodies, write.body, (write.seen, write.sent))
        if error != "precondition_required" or not write.sent.general:
            return False

        before = str(write.sent)
        self._show(write, resources)
        return str(write.sent) != before

    def note_success(self, write: PendingWrite, received: PositionHeader, is_replay: bool) -> None:
        write.reader.use_up(write.target)
        write.reader.has_used_writer |= bool(write.sent.writer) and not is_replay
        self._stale_bodies.pop(write.body, None)
        if write.is_new_writer and not is_replay and write.reader.actions.is_outdated(write.url):
            write.reader.actions.note_save(write.url, received.writer)
        self.note_written(write.origin, write.reader, write.sent, received, is_replay or write.is_new_writer)

    def note_written(
        self, origin: str, reader: Reader, sent: PositionHeader, received: PositionHeader, is_anothers: bool
    ) -> None:
        """The response to a create shows the new row, so it counts as a read.

        `is_anothers` is whether its writer ID can be that of other work, as in a replay.
        """
        if not received.general:
            return
        # For a database from which the write had a position, the response only repeats that.
        self._add(origin, of_other_databases(received.general, sent.positions if self.knows(origin) else ()))
        if not (is_anothers or reader.writer):
            reader.writer, reader.has_used_writer = received.writer, bool(received.writer)

    def note_own_write(self, origin: str, reader: Reader, received: PositionHeader) -> None:
        """Continue from an earlier send of a write, whose response was lost.

        The program now has that response, which is older than the run's reads may be. And without that send's
        writer ID, the next edit would conflict with it.
        """
        if not received.general:
            return
        self._add(origin, received.general)
        if received.writer and not reader.has_used_writer and received.writer not in self._restored_writers:
            reader.writer, reader.has_used_writer = received.writer, True
            self._restored_writers.add(received.writer)

    def save(self, reader: Reader, refreshed: Mapping[str, DirectRead]) -> dict[str, str]:
        """Return the headers on which a step's result can be based, by origin, given its refreshes."""
        if self._services:
            reader.writer = reader.writer or secrets.token_hex(16)
        return {
            origin: str(replace(_header(service, self._general(service), refreshed), writer=reader.writer))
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
                reader.writer, reader.has_used_writer = header.writer, bool(header.writer)
                self._restored_writers.add(header.writer)


def _header(service: _Service, general: Sequence[str], reads: Mapping[str, DirectRead]) -> PositionHeader:
    own = {name: read for name, read in reads.items() if epoch_of(read.position) in service.epochs}
    return header_of(general, own)


def header_of(general: Sequence[str], reads: Mapping[str, DirectRead]) -> PositionHeader:
    versions = {name: read.version for name, read in reads.items() if read.version}
    return PositionHeader(general, {name: read.position for name, read in reads.items()}, versions=versions)
