"""The header `Ringfence-Read-Position`. This module does no I/O.

A position is opaque, except that it starts with its database's epoch, and that positions sort by age.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

MAX_DIRECT_READS = 64
MAX_BYTES = 6000
# Of two epochs, one is foreign to the database, so a third would change nothing.
MAX_EPOCHS = 2
FOREIGN = f"{'0' * 20}.{'0' * 13}"
"""A position that conflicts with every row. Unlike a local rejection, it lets the target replay a write."""

_POSITION = re.compile(r"(?:([\w.:@+~/-]+)=)?([0-9a-f]{20}\.[0-9a-f]{13}(?:-[0-9a-f]{1,8}){0,8})", re.ASCII)
_WRITER = re.compile(r"writer=([0-9a-f]{32})")


def epoch_of(position: str) -> str:
    return position.partition(".")[0]


def oldest_by_epoch(positions: Iterable[str]) -> dict[str, str]:
    oldest: dict[str, str] = {}
    for position in sorted(positions):
        oldest.setdefault(epoch_of(position), position)
    return oldest


@dataclass(frozen=True)
class PositionHeader:
    general: Sequence[str] = ()
    """The positions for every resource without a direct read."""
    direct: Mapping[str, str] = field(default_factory=dict)
    """The positions of direct reads by resource, oldest read first."""
    writer: str = ""

    @classmethod
    def parse(cls, text: str) -> "PositionHeader":
        general, direct, writer = [], {}, ""
        for item in map(str.strip, text.split(",")):
            if match := _WRITER.fullmatch(item):
                writer = match[1]
            elif (match := _POSITION.fullmatch(item)) and match[1]:
                direct[match[1]] = match[2]
            elif match:
                general.append(match[2])
        return cls(general, direct, writer)

    @property
    def positions(self) -> list[str]:
        return [*self.general, *self.direct.values()]

    def limited_to(self, other: "PositionHeader") -> "PositionHeader":
        """Return a header that is no newer than either for any resource. An empty one stays empty."""
        if not (self.general and other.positions):
            return self
        oldest = min(other.positions)
        direct = {name: min(own, other.direct.get(name, oldest)) for name, own in self.direct.items()}
        return PositionHeader([*self.general, *other.positions], direct, self.writer)

    def __str__(self) -> str:
        general = list(oldest_by_epoch(self.general).values())[:MAX_EPOCHS]
        direct = [f"{name}={position}" for name, position in self.direct.items()][-MAX_DIRECT_READS:]
        writer = [f"writer={self.writer}"] if self.writer else []

        # A resource whose read is dropped gets the general positions, which are older.
        while len(text := ",".join([*general, *direct, *writer])) > MAX_BYTES:
            del direct[0]
        return text
