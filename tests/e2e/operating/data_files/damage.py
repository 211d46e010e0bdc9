"""Ways to damage a data directory, and the files to apply them to."""

import os
import shutil
import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

SEGMENT_HEADER_BYTES, RECORD_HEADER_BYTES = 512, 40
RECORD_MAGIC = b"RfR1"
COMPRESSED_HEADER = b"RINGFWAL" + struct.pack("<I", 2)
SNAPSHOT_FOOTER_BYTES = 28
POSITIONS = ("first", "middle", "last")


def group_offsets(segment: Path) -> list[int]:
    """Return the start of each group of records, followed by the end of the last."""
    content, offsets = segment.read_bytes(), [SEGMENT_HEADER_BYTES]
    while content.startswith(RECORD_MAGIC, offsets[-1]):
        [group_bytes] = struct.unpack_from("<I", content, offsets[-1] + 12)
        offsets.append(offsets[-1] + group_bytes)
    return offsets


def boundary(file: Path) -> int:
    """Return an offset between two records or blocks, with data on both sides."""
    if file.suffix == ".snap":
        return file.stat().st_size - SNAPSHOT_FOOTER_BYTES
    if is_compressed(file):
        return file.stat().st_size // 2
    offsets = group_offsets(file)
    return offsets[len(offsets) // 2]


def remove(path: Path) -> None:
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink()


def empty(path: Path) -> None:
    if path.is_dir():
        shutil.rmtree(path)
        path.mkdir()
    else:
        os.truncate(path, 0)


def truncate(file: Path) -> None:
    size = boundary(file) + RECORD_HEADER_BYTES + 1 if file.suffix == ".wal" else file.stat().st_size // 2
    os.truncate(file, size)


def truncate_at_boundary(file: Path) -> None:
    os.truncate(file, boundary(file))


def zero_from_boundary(segment: Path) -> None:
    """Segments are zero-filled in advance, so this looks like one that was never written further."""
    size = segment.stat().st_size
    truncate_at_boundary(segment)
    os.truncate(segment, size)


ACTIONS: dict[str, Callable[[Path], None]] = {
    "missing": remove,
    "empty": empty,
    "truncated": truncate,
    "truncated-at-boundary": truncate_at_boundary,
    "zeroed-from-boundary": zero_from_boundary,
}


@dataclass(frozen=True)
class Damage:
    """One of `ACTIONS`, applied to all paths that match a pattern or to the one at `position`.

    `POSITIONS` count only segments with records. The position "spare" is the log's preallocated segment.
    """

    pattern: str
    action: str
    position: str | None = None

    def __str__(self) -> str:
        return ":".join(filter(None, (self.pattern, self.position, self.action)))

    @property
    def is_derived(self) -> bool:
        """Whether the node can recreate the files without a peer."""
        return self.pattern.startswith("archive-index") or self.pattern.endswith((".idx", ".ops", "LOCK"))

    def select(self, data_dir: Path) -> list[Path]:
        paths = sorted(data_dir.glob(self.pattern))
        assert paths, f"{data_dir} has no {self.pattern}"
        if self.position is None:
            return paths
        if self.position == "spare":
            return [paths[-1]]
        paths = [path for path in paths if path.suffix != ".wal" or has_records(path)]
        assert len(paths) >= (3 if self.position == "middle" else 2), paths
        return [paths[{"first": 0, "middle": len(paths) // 2, "last": -1}[self.position]]]


def apply(damages: Sequence[Damage], data_dir: Path) -> list[Path]:
    """Damage the files and return their paths. Positions refer to the intact directory."""
    selected = [(damage.action, path) for damage in damages for path in damage.select(data_dir)]
    for action, path in selected:
        ACTIONS[action](path)
    return [path for _, path in selected]


def is_compressed(segment: Path) -> bool:
    with segment.open("rb") as file:
        return file.read(len(COMPRESSED_HEADER)) == COMPRESSED_HEADER


def has_records(segment: Path) -> bool:
    with segment.open("rb") as file:
        file.seek(SEGMENT_HEADER_BYTES)
        return file.read(len(RECORD_MAGIC)) == RECORD_MAGIC or is_compressed(segment)
