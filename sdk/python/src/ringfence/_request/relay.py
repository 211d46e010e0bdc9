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
class _Copies:
    reads: int = 0
    """The number of direct reads since the last write."""
    last_response: int = 0
    is_shared: bool = False
    """Whether two tasks may have a copy. That lasts, because no later request shows whose copy it has."""


class Relay:
    def __init__(self) -> None:
        self.reader = Reader()
        """Stands for all tasks whose first request is a write."""
        self._copies: dict[str, _Copies] = {}

    def _note(self, name: str, began: int) -> _Copies:
        copies = self._copies[name] = self._copies.pop(name, _Copies())
        if len(self._copies) > _MAX_RESOURCES:
            del self._copies[next(iter(self._copies))]
        copies.is_shared |= began < copies.last_response
        copies.last_response = tick()
        return copies

    def note_read(self, reads: Mapping[str, DirectRead], began: int) -> None:
        self.reader.renew(reads)
        for name in reads:
            self._note(name, began).reads += 1

    def note_write(self, resources: Iterable[str], began: int) -> None:
        for name in resources:
            copies = self._note(name, began)
            copies.is_shared |= copies.reads > 1
            copies.reads = 0

    def lender(self, target: str, own: str | None) -> Reader:
        """Return a reader with the only reads on which a write of the resource `own` can be based."""

        def is_unshared(name: str) -> bool:
            return name in self._copies and not self._copies[name].is_shared

        lender, renewed = Reader(), self.reader.renewed(target)
        lender.restore(target, {name: read for name, read in renewed.items() if is_unshared(name)})
        if own and own in self.reader.latest and is_unshared(own) and self._copies[own].reads <= 1:
            lender.latest[own] = self.reader.latest[own]
        return lender
