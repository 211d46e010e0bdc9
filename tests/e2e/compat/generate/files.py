"""Writes fixture files."""

import json
import lzma
import tarfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from harness import Cluster

SECRETS = ("signing.pem", "audit.key", "operator.token")
# Its dictionary spans the padding of the log segments, so it finds the IDs that a snapshot repeats.
PRESET = 9


def write_bytes(file: Path, data: bytes) -> None:
    file.write_bytes(lzma.compress(data, preset=PRESET) if file.suffix == ".xz" else data)


def write_json(file: Path, value: Any) -> None:
    write_bytes(file, json.dumps(value, indent=1).encode() + b"\n")


def pack(file: Path, paths: Iterable[Path]) -> None:
    """Archive files and directories without owners, times and process logs."""

    def anonymise(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
        member.uid = member.gid = member.mtime = 0
        member.uname = member.gname = ""
        return None if member.name.endswith(".log") else member

    with tarfile.open(file, "w:xz", preset=PRESET) as archive:
        for path in sorted(paths):
            archive.add(path, path.name, filter=anonymise)


def pack_node(file: Path, cluster: Cluster, *others: Path) -> None:
    """Archive the data directory and the secrets of a cluster's first node, which must have stopped."""
    pack(file, [cluster.nodes[0].data_dir, *(cluster.directory / name for name in SECRETS), *others])
