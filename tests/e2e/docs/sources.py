"""Lists the project's source files. It does not use Git, so the tests also run in a source archive."""

import os
from collections.abc import Iterator
from pathlib import Path

from harness import REPOSITORY

IGNORED = {"target", "node_modules", "__pycache__", "ringfence-data"}
HIDDEN_SOURCES = {".cargo", ".ci", ".config"}


def files(*suffixes: str) -> Iterator[Path]:
    for directory, children, names in os.walk(REPOSITORY):
        children[:] = [
            name
            for name in children
            if name in HIDDEN_SOURCES or not (name in IGNORED or name.startswith("."))
        ]
        yield from (Path(directory, name) for name in names if Path(name).suffix in suffixes)
