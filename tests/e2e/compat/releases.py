"""The earlier releases and their fixtures."""

import json
import lzma
import tarfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from harness import REPOSITORY
from harness.selection import in_ci

FIXTURES = REPOSITORY / "tests/fixtures"


@dataclass(frozen=True)
class Release:
    version: str
    commit: str
    level: int
    peer_version: int

    def __str__(self) -> str:
        return self.version

    def path(self, name: str) -> Path:
        return FIXTURES / self.version / name

    def read_bytes(self, name: str) -> bytes:
        """Read a file, which later releases may have stored with the suffix `.xz`."""
        file = self.path(name) if self.path(name).exists() else self.path(f"{name}.xz")
        return lzma.decompress(file.read_bytes()) if file.suffix == ".xz" else file.read_bytes()

    def read_json(self, name: str) -> Any:
        return json.loads(self.read_bytes(name))

    def unpack(self, name: str, directory: Path) -> Path:
        with tarfile.open(self.path(name)) as archive:
            archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Absent before Python 3.11.4.
            archive.extractall(directory)
        return directory


def _read_releases() -> list[Release]:
    rows = (line.split() for line in (FIXTURES / "releases").read_text().splitlines() if line[0] != "#")
    return [Release(version, commit, int(level), int(peer)) for version, commit, level, peer in rows]


# Oldest first.
RELEASES = _read_releases()
# Only this release's programs, protocols and binaries must work with the current build.
PREVIOUS = RELEASES[-1]


def releases_since(version: str) -> list[Release]:
    return RELEASES[[release.version for release in RELEASES].index(version) :]


def since(version: str) -> pytest.MarkDecorator:
    """Limit a test's `release` fixture to this release and the later ones."""
    return pytest.mark.parametrize("release", releases_since(version), ids=str)


def matrix_since(version: str) -> pytest.MarkDecorator:
    """Like `since`, but only the newest release is tested on every commit."""
    return _matrix(releases_since(version))


def oldest_and_newest(name: str) -> pytest.MarkDecorator:
    """Test the releases that have this file: the oldest and the newest on every commit."""
    releases = [release for release in RELEASES if release.path(name).exists()]
    return pytest.mark.parametrize("release", in_ci(releases, releases[0], releases[-1]), ids=str)


def matrix_with(name: str) -> pytest.MarkDecorator:
    """Like `matrix_since`, for the releases that have this file."""
    return _matrix([release for release in RELEASES if release.path(name).exists()])


def _matrix(releases: list[Release]) -> pytest.MarkDecorator:
    *earlier, newest = releases
    cases = [pytest.param(release, marks=pytest.mark.matrix) for release in earlier]
    return pytest.mark.parametrize("release", [*cases, newest], ids=str)


def only(version: str) -> pytest.MarkDecorator:
    """Limit a test's `release` fixture to this release."""
    [release] = (release for release in RELEASES if release.version == version)
    return pytest.mark.parametrize("release", [release], ids=str)
