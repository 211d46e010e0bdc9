"""Inspects generated directories."""

import stat
from pathlib import Path


def contents(directory: Path) -> dict[str, bytes]:
    """Return every file below a directory, by relative path."""
    files = (path for path in directory.rglob("*") if path.is_file())
    return {str(file.relative_to(directory)): file.read_bytes() for file in files}


def changed(before: dict[str, bytes], after: dict[str, bytes]) -> set[str]:
    return {name for name in before.keys() | after.keys() if before.get(name) != after.get(name)}


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)
