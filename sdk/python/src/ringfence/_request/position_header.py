"""The header `Ringfence-Read-Position`. This module does no I/O.

A position is opaque, except that it starts with an epoch that names its database, and that the positions of
one database sort by age.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

MAX_DIRECT_READS = 64
MAX_BYTES = 6000
# Beside many open transactions, only a version resolves a conflict, so the latest get extra room.
KEPT_VERSIONS = 8
MAX_BYTES_WITH_KEPT_VERSIONS = 8000
# A guard accepts 8,192 bytes, but the same limit of common servers includes the header's name.
MAX_JOINED_BYTES = 8160
# Of a database's two epochs, one has ended, so a third would change nothing.
MAX_EPOCHS = 2
# A database whose positions are dropped finds a conflict on every row without a direct read.
MAX_GENERAL = 16
_MAX_OUTDATED_BYTES = 2048
FOREIGN = f"{'0' * 20}.{'0' * 13}"
"""A position that conflicts with every row. Unlike a local rejection, it lets the target replay a write."""
CHECKED = "reads=checked"

_ITEM = re.compile(
    r"(?:([\w.:@+~/-]+)(?:;(\d{1,19}))?=)?([0-9a-f]{20}\.[0-9a-f]{13}(?:-[0-9a-f]{1,8}){0,8})", re.ASCII
)
_WRITER = re.compile(r"writer=([0-9a-f]{32})")


def epoch_of(position: str) -> str:
    return position.partition(".")[0]


def database_of(position: str) -> str:
    """Return the ID of a position's database. It is empty if the position counts for every database."""
    return position[11:15] if position >= "8" else ""


def of_same_database(position: str, others: Iterable[str]) -> list[str]:
    database = database_of(position)
    return [each for each in others if not database or database_of(each) in ("", database)]


def of_other_databases(positions: Iterable[str], known: Iterable[str]) -> list[str]:
    databases = set(map(database_of, known))
    return [each for each in positions if database_of(each) not in databases]


def foreign_to(position: str) -> str:
    """Return a position that conflicts with every row in the database of this one."""
    database = database_of(position)
    return f"8{FOREIGN[1:11]}{database}{FOREIGN[15:]}" if database else FOREIGN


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
    versions: Mapping[str, str] = field(default_factory=dict)
    """The versions that those direct reads have seen. A resource that still has one does not conflict."""
    outdated: Sequence[str] = ()
    """The resources of which the writer has no current read, because of its own changes, oldest first."""
    bodies: Mapping[str, str] = field(default_factory=dict)
    """For direct reads that are newer than the request's body, the position on which that is based."""
    is_checked: bool = False
    """Whether a change of any directly read resource is a conflict, even if the write leaves it alone."""

    @classmethod
    def parse(cls, text: str) -> "PositionHeader":
        general, direct, writer = [], {}, ""
        stated: dict[str, set[tuple[str, str]]] = {}
        for item in map(str.strip, text.split(",")):
            if match := _WRITER.fullmatch(item):
                writer = match[1]
            elif (match := _ITEM.fullmatch(item)) and match[2]:
                stated.setdefault(match[1], set()).add((match[2], match[3]))
            elif match and match[1]:
                direct[match[1]] = match[3]
            elif match:
                general.append(match[3])

        versions = {
            name: version
            for name, ((version, position), *others) in stated.items()
            if position == direct.get(name) and not others
        }
        return cls(general, direct, writer, versions)

    @property
    def positions(self) -> list[str]:
        return [*self.general, *self.direct.values()]

    @property
    def has_room_for_reads(self) -> bool:
        return len(PositionHeader.parse(str(self)).direct) == len(self.direct)

    def limited_to(self, other: "PositionHeader") -> "PositionHeader":
        """Return a header that is no newer than either for any resource. An empty one stays empty."""
        if not (self.general and other.positions):
            return self

        direct, versions = {}, {}
        for name, own in self.direct.items():
            limits = of_same_database(own, other.positions)
            limit = other.direct[name] if other.direct.get(name) in limits else min(limits, default=None)
            direct[name] = min(own, limit or own)

            # Long transactions hold positions back, so a read at an equal one may have seen a later change.
            version = self.versions.get(name)
            if version and (not limit or own < limit or version == other.versions.get(name)):
                versions[name] = version
        return PositionHeader([*self.general, *other.positions], direct, self.writer, versions)

    def __str__(self) -> str:
        general: list[str] = []
        for position in oldest_by_epoch(self.general).values():
            epochs = list(map(database_of, general)).count(database_of(position))
            if epochs < MAX_EPOCHS and len(general) < MAX_GENERAL:
                general.append(position)

        direct = list(self.direct.items())[-MAX_DIRECT_READS:]
        reads = [f"{name}={each}" for name, each in direct]
        bodies = [f"{name};body={self.bodies[name]}" for name, _ in direct if name in self.bodies]
        last = [*([CHECKED] if self.is_checked else []), *([f"writer={self.writer}"] if self.writer else [])]

        # No resource has the version 0.
        outdated = [f"{name};0={FOREIGN}" for name in self.outdated[-MAX_DIRECT_READS:]]
        while len(",".join(outdated)) > _MAX_OUTDATED_BYTES:
            del outdated[0]

        # A resource whose read is dropped gets the general positions, which are older.
        while (size := len(",".join([*general, *outdated, *reads, *bodies, *last]))) > MAX_BYTES:
            if direct[0][0] in self.bodies:
                del bodies[0]
            del reads[0], direct[0]

        versions: list[str] = []
        for name, position in reversed(direct):
            if name in self.versions:
                item = f"{name};{self.versions[name]}={position}"
                size += len(item) + 1
                if size > (MAX_BYTES_WITH_KEPT_VERSIONS if len(versions) < KEPT_VERSIONS else MAX_BYTES):
                    break
                versions.insert(0, item)
        return ",".join([*general, *versions, *outdated, *reads, *bodies, *last])


def is_body_item(item: str) -> bool:
    return ";body=" in item


def for_approval(text: str) -> str:
    """Drop the items that describe one request, because a later one with other items uses the approval."""
    return ",".join(item for item in text.split(",") if item.strip() != CHECKED and not is_body_item(item))


def shorten_joined(text: str) -> str:
    """Drop the first versions of a program's own header until it fits. A version only excuses a conflict."""
    if len(text) <= MAX_JOINED_BYTES:
        return text

    items = list(dict.fromkeys(map(str.strip, text.split(","))))
    # Two versions of a resource void each other, so they go together.
    for prefix in [item.partition(";")[0] + ";" for item in items if ";" in item]:
        if len(",".join(items)) > MAX_JOINED_BYTES:
            items = [item for item in items if not item.startswith(prefix)]
    return ",".join(items)
