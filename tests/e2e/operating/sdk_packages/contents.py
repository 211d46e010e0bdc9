"""Checks the files of an installed package."""

from pathlib import Path

from harness import REPOSITORY


def assert_has_migrations(package: Path) -> None:
    def migrations(directory: Path) -> dict[str, bytes]:
        return {file.name: file.read_bytes() for file in directory.rglob("*.sql")}

    assert migrations(package) == migrations(REPOSITORY / "crates/guard/sql") != {}
