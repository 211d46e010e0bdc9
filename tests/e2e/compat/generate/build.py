"""The release that writes the fixtures."""

from dataclasses import dataclass
from pathlib import Path

from harness import Binaries


@dataclass(frozen=True)
class Build:
    """The programs of a release, and its source tree with the TypeScript SDK built."""

    binaries: Binaries
    source: Path
