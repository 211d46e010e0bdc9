"""Follows a retry loop whose calls each have a new thread or task. This module does no I/O.

`asyncio.wait_for` and `asyncio.run` give each call its own task, so the read after a 412 and the retry share
no identity. They can only be connected by their order, which is unambiguous while a resource's reads and
writes take turns.
"""

import itertools
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from .remembered import DirectRead, Reader

_MAX_RESOURCES = 10_000
tick = itertools.count(1).__next__
"""Returns the next moment in the order of requests."""


@dataclass
class _Readers:
    reads: int = 0
    """The number of direct reads since the last write."""
    last_response: int = 0
    is_shared: bool = False
    """Whether two tasks may have a read. That lasts, because no later request shows whose read it has."""


class Relay:
    def __init__(self) -> None:
        self.reader = Reader()
        """Stands for all tasks whose first request is a write."""
        self._readers: dict[str, _Readers] = {}

    def _note(self, name: str, began: int) -> _Readers:
        readers = self._readers[name] = self._readers.pop(name, _Readers())
        if len(self._readers) > _MAX_RESOURCES:
            del self._readers[next(iter(self._readers))]
        readers.is_shared |= began < readers.last_response
        readers.last_response = tick()
        return readers

    def note_read(self, reads: Mapping[str, DirectRead], began: int) -> None:
        self.reader.refresh(reads)
        for name in reads:
            self._note(name, began).reads += 1

    def note_write(self, resources: Iterable[str], began: int) -> None:
        for name in resources:
            readers = self._note(name, began)
            readers.is_shared |= readers.reads > 1
            readers.reads = 0

    def lender(self, target: str, own: str | None) -> Reader:
        """Return a reader with the only reads on which a write of the resource `own` can be based."""

        def is_unshared(name: str) -> bool:
            return name in self._readers and not self._readers[name].is_shared

        lender, refreshed = Reader(), self.reader.refreshed(target)
        lender.restore(target, {name: read for name, read in refreshed.items() if is_unshared(name)})
        if own and own in self.reader.latest and is_unshared(own) and self._readers[own].reads <= 1:
            lender.latest[own] = self.reader.latest[own]
        return lender
