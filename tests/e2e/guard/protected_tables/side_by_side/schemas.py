"""The schemas that are compared: today's, today's without its shortcuts, and the previous release's."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

import psycopg

from guard.sql.support import migrations
from harness import REPOSITORY, Postgres

from ..support import owned_database
from .patches import Patch
from .shortcuts import REPORTER, SHORTCUTS


@dataclass(frozen=True)
class Schema:
    """`upgrade` runs after the application's tables have been protected, and the patches come last."""

    installation: str
    upgrade: str = ""
    patches: tuple[Patch, ...] = ()

    def patched(self, *patches: Patch) -> "Schema":
        return replace(self, patches=self.patches + patches)

    @contextmanager
    def database(self, server: Postgres, tables: str = "") -> Iterator[str]:
        """Yield the DSN of a new database for its owner."""
        with owned_database(server) as dsn:
            script = ["SET client_min_messages = error", self.installation, tables, self.upgrade, REPORTER]
            server.sql(dsn, ";\n".join(script))
            with psycopg.connect(dsn) as database:
                for patch in self.patches:
                    patch.apply(database)
            yield dsn


@cache
def split_migrations() -> tuple[str, str]:
    """Return the migrations of the last release in `tests/fixtures/releases`, and the later ones."""
    commit = (REPOSITORY / "tests/fixtures/releases").read_text().splitlines()[-1].split()[1]
    command = ["git", "ls-tree", "--name-only", f"{commit}:crates/guard/sql"]
    released = subprocess.check_output(command, cwd=REPOSITORY, text=True).split()
    names = sorted(file.name for file in (REPOSITORY / "crates/guard/sql").glob("*.sql"))

    def script(is_released: bool) -> str:
        return "".join(migrations(Path(name).stem) for name in names if (name in released) == is_released)

    return script(True), script(False)


def shortcut_patches(are_enabled: bool) -> tuple[Patch, ...]:
    return tuple(shortcut.patch(name, are_enabled) for name, shortcut in SHORTCUTS.items())


def todays_schema() -> Schema:
    """This one is upgraded from the previous release, so that one run serves both comparisons."""
    return Schema(*split_migrations(), shortcut_patches(are_enabled=True))


def without_shortcuts() -> Schema:
    """This one is new. It never compacts either, because compaction must change no verdict."""
    no_compaction = Patch.body("compact|compact_once", "RETURN")
    return Schema(migrations(), patches=(*shortcut_patches(are_enabled=False), no_compaction))


def previous_schema() -> Schema | None:
    """Return None until a migration follows the previous release, whose schema is today's until then."""
    released, later = split_migrations()
    return Schema(released) if later else None
